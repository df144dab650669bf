"""Scrapes a component's metrics, and answers questions about them."""

import ssl
import urllib.request

from prometheus_client.parser import text_string_to_metric_families

from tests.component.live_apiserver import RunningServer


class Scrape:
    """The samples in one response."""

    def __init__(self, text: str) -> None:
        self.samples = [
            sample for family in text_string_to_metric_families(text) for sample in family.samples
        ]

    def total(self, metric: str, /, **labels: str) -> float:
        """Adds up the series of a metric that have these labels."""
        return sum(
            sample.value
            for sample in self.samples
            if sample.name == metric and labels.items() <= sample.labels.items()
        )

    def label_names(self, metric: str) -> set[str]:
        return {label for sample in self.samples if sample.name == metric for label in sample.labels}

    def bounds(self, histogram: str) -> list[str]:
        samples = (sample for sample in self.samples if sample.name == f"{histogram}_bucket")
        return list(dict.fromkeys(sample.labels["le"] for sample in samples))


def scrape(server: RunningServer, port: int) -> Scrape:
    """Scrapes a component on this computer that trusts the API server's client CA."""
    context = ssl._create_unverified_context()
    context.load_cert_chain(*server.authority.issue("kubernetes-admin", ("system:masters",)))
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=context))
    with opener.open(f"https://127.0.0.1:{port}/metrics", timeout=30) as response:
        return Scrape(response.read().decode())
