"""An Ingress from outside the cluster: a load balancer address, TLS, and pod replacement meanwhile."""

import http.client
import ssl
import threading
from collections import Counter
from pathlib import Path

from tests.e2e.cluster import Cluster, eventually, service, web_deployment
from tests.e2e.https import HOST, https_get, tls_secret


def ingress() -> dict[str, object]:
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": "web"},
        "spec": {
            "tls": [{"hosts": [HOST], "secretName": "web"}],
            "rules": [{"host": HOST, "http": {"paths": paths}}],
        },
    }


def test_tls_ingress_loses_no_request_during_pod_replacement(
    cluster: Cluster, namespace: str, tmp_path: Path
) -> None:
    cluster.apply(
        web_deployment("web", 2), service("web"), tls_secret(tmp_path), ingress(), namespace=namespace
    )
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    context = ssl.create_default_context(cafile=str(tmp_path / "ca.crt"))

    def assigned_address() -> str:
        status = cluster.get("ingress", "web", namespace=namespace)["status"]["loadBalancer"]
        return str(status.get("ingress", [{}])[0].get("ip", ""))

    def pod() -> str:
        try:
            return https_get(address, context)
        except (OSError, http.client.HTTPException) as error:
            return f"failed: {error!r}"

    address = eventually(assigned_address, what="an address in the status")
    eventually(pod, lambda name: name.startswith("web-"), what=f"an answer from {address}")
    stop, responses = threading.Event(), Counter[str]()

    def load() -> None:
        while not stop.is_set():
            responses[pod()] += 1

    thread = threading.Thread(target=load)
    thread.start()
    try:
        cluster.kubectl("-n", namespace, "rollout", "restart", "deployment/web")
        cluster.kubectl("-n", namespace, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    finally:
        stop.set()
        thread.join(20)
    assert len(responses) > 2 and all(name.startswith("web-") for name in responses), responses
