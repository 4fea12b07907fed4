"""A client of the port for probes and metrics."""

import base64
import contextlib
import http.client

from prometheus_client.parser import text_string_to_metric_families


def get(port: int, path: str, login: str = "") -> tuple[int, str]:
    """Return the status and the body of a response, or status 0 if nothing listens. `login` is "user:password"."""
    headers = {}
    if login:
        credentials = base64.b64encode(login.encode()).decode()
        headers["Authorization"] = f"Basic {credentials}"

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

    samples = {}
    for family in text_string_to_metric_families(text):  # type: ignore[no-untyped-call, unused-ignore]
        for sample in family.samples:
            label_values = [value for _, value in sorted(sample.labels.items())]
            samples[" ".join([sample.name, *label_values])] = sample.value
    return samples
