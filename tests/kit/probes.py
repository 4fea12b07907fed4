"""A client of the port for probes and metrics."""

import base64
import contextlib
import http.client

from prometheus_client.parser import text_string_to_metric_families


def get(port: int, path: str, login: str = "") -> tuple[int, str]:
    """Return the status and the body of a response; status 0 if nothing listens."""
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        try:
            connection.request("GET", path, headers=headers)
        except ConnectionRefusedError:
            return 0, ""
        response = connection.getresponse()
        return response.status, response.read().decode().strip()


def scrape(port: int) -> dict[str, float]:
    """Return all samples, by their name and their label values in the order of the labels' names."""
    status, text = get(port, "/metrics")
    assert status == 200, text
    return {
        " ".join([sample.name, *(value for _, value in sorted(sample.labels.items()))]): sample.value
        for family in text_string_to_metric_families(text)  # type: ignore[no-untyped-call, unused-ignore]
        for sample in family.samples
    }
