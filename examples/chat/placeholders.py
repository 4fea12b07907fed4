"""Replace these with your login and your language model."""

import asyncio
from collections.abc import AsyncIterator
from hashlib import sha256
from typing import Annotated

from fastapi import Cookie


async def current_user(session: Annotated[str, Cookie()]) -> str:
    """Treat each browser as a user. Its name is stored in keys, so it must not be the secret cookie itself."""
    return sha256(session.encode()).hexdigest()[:32]


async def generate(prompt: str) -> AsyncIterator[str]:
    """Yield the tokens of an answer, which only repeats the prompt."""
    for word in prompt.split() * 20:
        await asyncio.sleep(0.1)
        yield f"{word} "
