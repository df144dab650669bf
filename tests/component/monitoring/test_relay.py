"""metrics-relay between a real Prometheus, API server and component."""

import contextlib
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import prometheus_client

from tests.component.monitoring import prometheus
from tests.ports import free_port
from tests.support.waiting import eventually

ACCOUNTS = "/api/v1/namespaces/default/serviceaccounts"


def test_metrics_relay_serves_only_authorized_tokens(launch: Any, tmp_path: Path) -> None:
    server, port = launch(), free_port()
    tokens = {"none": ""}
    for name in ("prometheus", "other"):
        assert server.admin.post(ACCOUNTS, {"metadata": {"name": name}}).status == 201
        tokens[name] = server.admin.post(f"{ACCOUNTS}/{name}/token", {"spec": {}}).json["status"]["token"]
    for role, user in (
        ("monitoring", "system:serviceaccount:default:prometheus"),
        ("auth-delegator", "relay"),
    ):
        binding = {
            "metadata": {"name": role},
            "roleRef": {"kind": "ClusterRole", "name": f"system:{role}"},
            "subjects": [{"kind": "User", "name": user}],
        }
        assert (
            server.admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).status == 201
        )
    (pki := tmp_path / "watched").mkdir()
    shutil.copy(server.authority.cafile, pki / "ca.crt")
    (pki / "damaged.crt").write_text("")
    registry = prometheus_client.CollectorRegistry()
    prometheus_client.Gauge("relayed", "A metric of the component.", registry=registry)
    # The token, path and component of each job, and the end of its error.
    jobs = {
        "none /metrics up": "401 Unauthorized",
        "other /metrics up": "403 Forbidden",
        "prometheus /metrics up": "",
        "prometheus /metrics down": "502 Bad Gateway",
        "prometheus /metrics unknown": "404 Not Found",
        "prometheus /metrics metrics-relay": "",
        "none /metrics/slis -": "401 Unauthorized",
        "prometheus /metrics/slis -": "",
    }
    scrapes = [
        {
            "job_name": f"{user} {path} {component}",
            "scheme": "https",
            "metrics_path": path,
            "params": {"component": [component]},
            "bearer_token": tokens[user],
            "tls_config": {"insecure_skip_verify": True},
            "static_configs": [{"targets": [f"127.0.0.1:{port}"]}],
        }
        for user, path, component in map(str.split, jobs)
    ]
    with contextlib.ExitStack() as stack:
        component = stack.enter_context(prometheus_client.start_http_server(0, "127.0.0.1", registry)[0])
        stack.callback(component.shutdown)
        command = [
            *(sys.executable, "-m", "control_plane.node.metrics_relay", "--bind-address=127.0.0.1"),
            *(f"--kubeconfig={server.kubeconfig('relay', 'relays')}", f"--secure-port={port}"),
            *(f"--components=up={component.server_port},down={free_port()}", f"--pki-dir={pki}"),
        ]
        stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)
        get = stack.enter_context(prometheus.running_prometheus(tmp_path, *scrapes))

        def errors() -> dict[str, str]:
            scraped = (target for target in get("targets")["activeTargets"] if target["health"] != "unknown")
            return {target["scrapePool"]: target["lastError"].rpartition("status ")[2] for target in scraped}

        eventually(lambda: errors() == jobs, "the result of each scrape")
        subprocess.run(["curl", "-fsk", "--noproxy", "*", f"https://127.0.0.1:{port}/healthz"], check=True)
        names = {
            "relayed",
            "kubernetes_healthchecks_total",
            "kubeforge_certificate_expiration_timestamp_seconds",
        }
        eventually(lambda: names <= set(get("label/__name__/values")), "the metrics")
