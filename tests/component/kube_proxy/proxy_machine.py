"""A node with two pods in network namespaces, and the real kube-proxy process on it."""

import functools
import http.client
import json
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.component.kube_proxy.node_with_pods import POD_IPV6, NodeWithPods
from tests.component.live_apiserver import RunningServer
from tests.support import waiting

_ROOT = Path(__file__).parents[3]
NODE = "node-1"
POD_CIDR = "10.244.0.0/16,fd00:10:244::/56"
SERVICE_CIDR = "10.96.0.0/12,fd00:10:96::/112"
eventually = functools.partial(waiting.eventually, seconds=60, passing=(OSError, AssertionError))


class ProxyNode(NodeWithPods):
    """A node whose API server runs outside its network namespace."""

    def __init__(self, server: RunningServer, directory: Path) -> None:
        self.server = server
        self.directory = directory
        self.process: subprocess.Popen[bytes] | None = None
        self.mode = "nftables"
        super().__init__()

    def kubeconfig(self) -> Path:
        """A kubeconfig that reaches the API server at this machine's end of the link."""
        content = json.loads(self.server.kubeconfig("system:kube-proxy", "system:node-proxier").read_text())
        cluster = content["clusters"][0]["cluster"]
        cluster["server"] = f"https://{self.external_address}:{self.server.port}"
        cluster["tls-server-name"] = "localhost"
        path = self.directory / "kube-proxy.conf"
        path.write_text(json.dumps(content))
        return path

    def start(self, **config: Any) -> None:
        """Starts kube-proxy in ``mode`` and waits until it is healthy."""
        path = self.directory / "kube-proxy.yaml"
        content = {
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "clientConnection": {"kubeconfig": str(self.kubeconfig())},
            "clusterCIDR": POD_CIDR,
            "hostnameOverride": NODE,
            "mode": self.mode,
            "oomScoreAdj": 0,
            **config,
        }
        path.write_text(json.dumps(content))
        command = [sys.executable, "-m", "control_plane.node.kube_proxy", "--config", str(path), "--v=2"]
        with (self.directory / "kube-proxy.log").open("ab") as log:
            self.process = subprocess.Popen(
                ["ip", "netns", "exec", self.node.name, *command], cwd=_ROOT, stdout=log, stderr=log
            )
        try:
            eventually(lambda: self.healthz(10256) == 200, "a healthy kube-proxy")
        except AssertionError as error:
            error.add_note(f"Exit code: {self.process.poll()}. The log ends with:\n{self.log[-2000:]}")
            raise

    def healthz(self, port: int, path: str = "/healthz") -> int:
        return int(self.http(port, path)[0].split()[1])

    def http(self, port: int, path: str) -> list[str]:
        connection = http.client.HTTPConnection(self.address, port, timeout=2)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            body = response.read().decode()
        finally:
            connection.close()
        return [f"HTTP {response.status}", body]

    def stop(self, number: int = signal.SIGTERM) -> None:
        if self.process is not None:
            self.process.send_signal(number)
            self.process.wait(60)
            self.process = None

    @property
    def log(self) -> str:
        return (self.directory / "kube-proxy.log").read_text()

    def change_mode(self, mode: str) -> None:
        if mode != self.mode or self.process is None:
            self.stop()
            self.mode = mode
            self.start()

    def table(self, family: str = "ip") -> str:
        """The current mode's rules in human-readable form."""
        if self.mode == "iptables":
            return self.node.exec("iptables-save" if family == "ip" else "ip6tables-save")
        return self.node.exec("nft", "list", "table", family, "kube-proxy")

    def affinity_clients(self) -> list[str]:
        """The clients that session affinity has recorded."""
        if self.mode == "iptables":
            recent = self.node.exec("sh", "-c", "cat /proc/net/xt_recent/KUBE-SEP-*")
            return re.findall(r"src=(\S+)", recent)
        return re.findall(r"(\S+) expires", self.table())

    def create_service(self, name: str, **spec: Any) -> dict[str, Any]:
        """Creates a Service without a selector, on port 80 by default."""
        body = {"metadata": {"name": name}, "spec": {"ports": [{"port": 80, "targetPort": 8080}], **spec}}
        response = self.server.admin.post("/api/v1/namespaces/default/services", body)
        assert response.status == 201, response.body
        return dict(response.json)

    def set_endpoints(
        self,
        service: str,
        *pods: str,
        port: int = 8080,
        protocol: str = "TCP",
        family: str = "IPv4",
        **endpoint: Any,
    ) -> None:
        """Creates or replaces the only EndpointSlice of a Service and a family."""
        addresses = {"pod-a": "10.244.1.2", "pod-b": "10.244.1.3"} if family == "IPv4" else POD_IPV6
        name = service if family == "IPv4" else f"{service}-6"
        path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
        body = {
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": service}},
            "addressType": family,
            "endpoints": [
                {
                    "addresses": [addresses[pod]],
                    "conditions": {"ready": True, "serving": True, "terminating": False},
                    "nodeName": NODE,
                    **endpoint,
                }
                for pod in pods
            ],
            "ports": [{"name": "", "port": port, "protocol": protocol}],
        }
        response = self.server.admin.post(path, body)
        if response.status == 409:
            current = self.server.admin.get(f"{path}/{name}").json
            body["metadata"] = current["metadata"]
            response = self.server.admin.request("PUT", f"{path}/{name}", body)
        assert response.status in (200, 201), response.body

    def close(self) -> None:
        self.stop()
        super().close()
