"""A real Prometheus, configured from the chart's values as the Prometheus Operator would."""

import contextlib
import http.client
import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

from tests.ports import free_port
from tests.support.waiting import eventually

VALUES = yaml.safe_load((Path(__file__).parents[3] / "examples/monitoring/values.yaml").read_text())
RULES = VALUES["additionalPrometheusRulesMap"]["kubeforge"]


def scrape_config_for_service_monitor(get: Callable[..., Any], token: str) -> dict[str, Any]:
    """Returns the scrape configuration for the ServiceMonitor in the values. ``get`` is `kubectl get`.

    Debian builds Prometheus without Kubernetes service discovery, so the Endpoints become static targets.
    """
    (monitor,) = VALUES["prometheus"]["additionalServiceMonitors"]
    (endpoint,) = monitor["endpoints"]

    def label(name: str) -> str:
        return f"__meta_kubernetes_service_label_{name.replace('.', '_').replace('/', '_').replace('-', '_')}"

    match_labels = {label(name): value for name, value in monitor["selector"]["matchLabels"].items()}
    match_labels["__meta_kubernetes_endpoint_port_name"] = endpoint["port"]
    (namespace,) = monitor["namespaceSelector"]["matchNames"]
    labels = {
        item["metadata"]["name"]: {
            label(key): value for key, value in item["metadata"].get("labels", {}).items()
        }
        for item in get("services", namespace=namespace)["items"]
    }
    targets = [
        {
            "targets": [f"{address['ip']}:{port['port']}" for address in subset.get("addresses", ())],
            "labels": labels.get(item["metadata"]["name"], {})
            | {"__meta_kubernetes_endpoint_port_name": port.get("name", "")},
        }
        for item in get("endpoints", namespace=namespace)["items"]
        for subset in item.get("subsets") or ()
        for port in subset["ports"]
    ]
    return {
        "job_name": monitor["name"],
        "scheme": endpoint["scheme"],
        "bearer_token": token,
        "tls_config": {"insecure_skip_verify": endpoint["tlsConfig"]["insecureSkipVerify"]},
        "static_configs": targets,
        "relabel_configs": [
            *(
                {"action": "keep", "source_labels": [name], "regex": value}
                for name, value in match_labels.items()
            ),
            {"source_labels": [label(monitor["jobLabel"])], "target_label": "job"},
            *(
                {"source_labels": relabeling["sourceLabels"], "target_label": relabeling["targetLabel"]}
                for relabeling in endpoint["relabelings"]
            ),
        ],
    }


@contextlib.contextmanager
def running_prometheus(directory: Path, *scrapes: dict[str, Any]) -> Iterator[Callable[[str], Any]]:
    """Yields a function that returns the data of a path below /api/v1."""
    config, port = directory / "prometheus.yml", free_port()
    config.write_text(yaml.safe_dump({"global": {"scrape_interval": "3s"}, "scrape_configs": list(scrapes)}))

    def get(path: str) -> Any:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            connection.request("GET", f"/api/v1/{path}")
            return json.load(connection.getresponse())["data"]

    flags = (f"--config.file={config}", f"--storage.tsdb.path={directory}/data", "--log.level=warn")
    with subprocess.Popen(
        ["/usr/bin/prometheus", *flags, f"--web.listen-address=127.0.0.1:{port}"], env={}
    ) as process:
        try:
            eventually(lambda: get("targets"), "Prometheus is ready", passing=(OSError, ValueError))
            yield get
        finally:
            process.terminate()
