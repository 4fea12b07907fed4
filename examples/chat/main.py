"""The routes of `chat.py`, and the page: `uvicorn main:web`."""

import secrets
from pathlib import Path
from typing import Annotated

from chat import web
from fastapi import Cookie
from fastapi.responses import HTMLResponse

PAGE = Path(__file__).with_name("index.html").read_text(encoding="utf-8")


@web.get("/")
async def page(session: Annotated[str, Cookie()] = "") -> HTMLResponse:
    response = HTMLResponse(PAGE)
    response.set_cookie("session", session or secrets.token_urlsafe(), httponly=True)
    return response
