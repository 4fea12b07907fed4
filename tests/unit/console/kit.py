"""A client of the console's API, through starlette's test client."""

import contextlib
from collections.abc import Iterator
from typing import Any

from starlette.testclient import TestClient

import kafkalite
from kafkalite.console.app import app

TOKEN = "secret"
ORIGIN = "http://127.0.0.1:8080"


class Api:
    """Calls operations as the page does."""

    def __init__(self, client: TestClient) -> None:
        self.client = client

    def __call__(self, operation: str, /, **arguments: object) -> Any:
        response = self.client.post(f"/api/{operation}", json=arguments)
        assert response.status_code == 200, response.text
        return response.json() if response.headers["content-type"] == "application/json" else response.content

    def error(self, operation: str, /, **arguments: object) -> str:
        response = self.client.post(f"/api/{operation}", json=arguments)
        assert response.status_code == 400, response.text
        return str(response.json()["error"])


@contextlib.contextmanager
def api_of(store: kafkalite.Store, *, write: bool = False) -> Iterator[Api]:
    headers = {"authorization": f"Bearer {TOKEN}", "origin": ORIGIN, "sec-fetch-site": "same-origin"}
    with TestClient(app(store, store.location, TOKEN, write=write), base_url=ORIGIN, headers=headers) as client:
        yield Api(client)
