"""A node under NetworkPolicies: real traffic between pods of one node, of another one, and the outside."""

import contextlib
import json
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from control_plane.node.network.policy import pods as members
from tests.component.kube_proxy.proxy_machine import NODE, POD_CIDR, POD_IPV6, ProxyNode, eventually
from tests.component.live_apiserver import RunningServer
from tests.component.netns import Namespace
from tests.component.network.node_machines import PLUGINS

_ROOT = Path(__file__).parents[3]
_POLICIES = "/apis/networking.k8s.io/v1/namespaces/{}/networkpolicies"
#: By pod: address, labels, node. pod-a and pod-b are on the node under test, the others on one of their own.
PODS = {
    "pod-a": ("10.244.1.2", {"app": "a"}, NODE),
    "pod-b": ("10.244.1.3", {"app": "b"}, NODE),
    "far-c": ("10.244.2.2", {"app": "c"}, "node-2"),
    "far-d": ("10.244.2.3", {"app": "d"}, "node-2"),
}


ADDRESSES = {name: address for name, (address, _, _) in PODS.items()}
ADDRESSES6 = {**POD_IPV6, "far-c": "fd00:10:244:2::2", "far-d": "fd00:10:244:2::3"}
#: Machines that are no pods of the cluster.
OUTSIDE = {"internet": "192.0.2.9", "office": "192.0.2.130"}


class PolicyNode(ProxyNode):
    """All pods are in namespace ``shop`` except far-d, which is in ``other``. They listen on TCP 8080 and
    8081 and UDP 5353. The port named http is 8081 in pod-a and 8080 in the others. ``internet`` is not a pod.
    """

    def __init__(self, server: RunningServer, directory: Path) -> None:
        self.network: subprocess.Popen[bytes] | None = None
        super().__init__(server, directory)
        self.cni_bin_dir = directory / "bin"
        self.cni_bin_dir.mkdir()
        for plugin in Path(PLUGINS).iterdir():
            (self.cni_bin_dir / plugin.name).symlink_to(plugin)
        self._create_objects()

    def _build_network(self) -> None:
        super()._build_network()
        for name, (address, _, node) in PODS.items():
            if node != NODE:
                self.pods[name] = self._add_remote_namespace(name, address, ADDRESSES6[name])
        for name, address in OUTSIDE.items():
            self.pods[name] = self._add_remote_namespace(name, address)
        for name in self.pods:
            for port in (8080, 8081):
                self.serve(name, port)
            self.serve(name, 5353, udp=True)

    def _add_remote_namespace(self, name: str, address: str, ipv6: str = "") -> Namespace:
        """A namespace whose packets reach this node through a different interface than local pods use."""
        space = self.spaces.add(name)
        self.node.ip(
            f"link add {name} type veth peer name eth0 netns {space.name}",
            f"link set {name} up",
            f"route add {address}/32 dev {name}",
        )
        space.ip(
            f"address add {address}/32 dev eth0",
            "link set eth0 up",
            "route add 10.244.1.1/32 dev eth0",
            "route add default via 10.244.1.1",
        )
        if ipv6:
            self.node.ip(f"address add fe80::1/64 dev {name} nodad", f"route add {ipv6}/128 dev {name}")
            space.ip(
                f"address add {ipv6}/128 dev eth0 nodad",
                "route add default via fe80::1 dev eth0",
            )
        return space

    def _create_objects(self) -> None:
        node = {
            "metadata": {"name": NODE},
            "spec": {"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24", "fd00:10:244:1::/64"]},
        }
        self.post("/api/v1/nodes", node)
        status = {"addresses": [{"type": "InternalIP", "address": self.address}]}
        self.patch(f"/api/v1/nodes/{NODE}/status", {"status": status})
        for name in ("shop", "other"):
            self.post("/api/v1/namespaces", {"metadata": {"name": name, "labels": {"team": name}}})
            self.post(f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})
        for name, (address, labels, node_name) in PODS.items():
            self.create_pod(name, address, labels, node_name)

    def create_pod(
        self, name: str, address: str, labels: dict[str, str], node: str = NODE, namespace: str = ""
    ) -> dict[str, Any]:
        """Creates a running pod or, without an address, one that is not running yet."""
        namespace = namespace or ("other" if name == "far-d" else "shop")
        number = 8081 if name == "pod-a" else 8080
        container = {"name": "c", "image": "i", "ports": [{"name": "http", "containerPort": number}]}
        created = self.post(
            f"/api/v1/namespaces/{namespace}/pods",
            {
                "metadata": {"name": name, "labels": labels},
                "spec": {"nodeName": node, "containers": [container]},
            },
        )
        if address:
            ips = [{"ip": ip} for ip in (address, ADDRESSES6.get(name)) if ip]
            status = {"phase": "Running", "podIP": address, "podIPs": ips}
            self.patch(f"/api/v1/namespaces/{namespace}/pods/{name}/status", {"status": status})
        return created

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        response = self.server.admin.post(path, body)
        assert response.status == 201, response.body
        return dict(response.json)

    def patch(self, path: str, body: dict[str, Any]) -> None:
        response = self.server.admin.merge_patch(path, body)
        assert response.status == 200, response.body

    # -- kube-network, with no more rights than an installed one has

    def _network_kubeconfig(self) -> Path:
        user = f"system:kube-network:{NODE}"
        content = json.loads(self.server.kubeconfig(user, "system:kube-networks").read_text())
        cluster = content["clusters"][0]["cluster"]
        cluster["server"] = f"https://{self.external_address}:{self.server.port}"
        cluster["tls-server-name"] = "localhost"
        path = self.directory / "kube-network.conf"
        path.write_text(json.dumps(content))
        return path

    def start_network(self, cluster_cidr: str = POD_CIDR) -> None:
        command = [
            *(
                sys.executable,
                "-m",
                "control_plane.node.network",
                f"--kubeconfig={self._network_kubeconfig()}",
            ),
            *(f"--hostname-override={NODE}", f"--cluster-cidr={cluster_cidr}", "--v=2"),
            *(f"--cni-conf-dir={self.directory / 'net.d'}", f"--cni-cache-dir={self.directory / 'cni'}"),
            *(f"--cni-bin-dir={self.cni_bin_dir}", f"--known-pods-file={self.directory / 'known-pods'}"),
            f"--runtime-configs={self.directory / 'runtime.toml'}",
        ]
        with (self.directory / "kube-network.log").open("ab") as log:
            self.network = subprocess.Popen(
                ["ip", "netns", "exec", self.node.name, *command], cwd=_ROOT, stdout=log, stderr=log
            )
        eventually(self._network_is_healthy, seconds=60)

    def _network_is_healthy(self) -> bool:
        url = "http://127.0.0.1:10261/healthz"
        code = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1], timeout=2).status)"
        return self.node.exec(sys.executable, "-c", code, url).strip() == "200"

    def stop_network(self, number: int = signal.SIGTERM) -> None:
        if self.network is not None:
            self.network.send_signal(number)
            self.network.wait(10)
            self.network = None

    @property
    def network_log(self) -> str:
        return (self.directory / "kube-network.log").read_text()

    # -- policies

    def apply_policy(self, name: str = "policy", *, namespace: str = "shop", **spec: Any) -> None:
        """Creates a NetworkPolicy and waits until it is enforced."""
        self.post(
            _POLICIES.format(namespace), {"metadata": {"name": name}, "spec": {"podSelector": {}, **spec}}
        )
        eventually(lambda: f"{namespace}/{name}" in self.policy_table())

    def delete_policy(self, name: str = "policy", namespace: str = "shop") -> None:
        path = f"{_POLICIES.format(namespace)}/{name}"
        assert self.server.admin.request("DELETE", path).status == 200
        eventually(lambda: f"{namespace}/{name}" not in self.policy_table())

    def clear(self, *, wait: bool = True) -> None:
        for namespace in ("shop", "other"):
            assert self.server.admin.request("DELETE", _POLICIES.format(namespace)).status == 200
        if wait:
            eventually(lambda: not self.policy_table())

    def policy_table(self) -> str:
        """The policy table, or empty if there is none."""
        if members.TABLE not in self.node.exec("nft", "list", "chains"):
            return ""
        return self.node.exec("nft", "list", "table", members.FAMILY, members.TABLE)

    def connect_from(
        self, source: str, address: str, port: int = 8080, *, timeout: float = 1.0, **options: Any
    ) -> list[str]:
        """The response on a new connection from a pod, outside or the node. Empty if it fails to connect."""
        try:
            return self.request_from(source, address, port, timeout=timeout, **options)
        except TimeoutError, ConnectionError:
            return []

    def can_reach(self, source: str, target: str, port: int = 8080, **options: Any) -> bool:
        response = self.connect_from(source, {**ADDRESSES, **OUTSIDE}[target], port, **options)
        assert not response or response[0] == target
        return bool(response)

    @contextlib.contextmanager
    def probe_continuously(self, source: str, target: str) -> Iterator[list[bool]]:
        """Keeps connecting during the block, and records whether each attempt succeeded."""
        results: list[bool] = []
        is_over = threading.Event()

        def keep_connecting() -> None:
            while not is_over.is_set():
                results.append(self.can_reach(source, target, timeout=0.02))

        thread = threading.Thread(target=keep_connecting)
        thread.start()
        try:
            yield results
        finally:
            is_over.set()
            thread.join(10)

    def reachable_paths(
        self, paths: dict[str, tuple[str, str]], expected: set[str], port: int = 8080, **options: Any
    ) -> set[str]:
        """``paths`` maps names to a client and a target address. Expected connections may retransmit a
        lost packet, which takes a second. The others time out after one second.
        """

        def is_through(name: str) -> bool:
            return bool(
                self.connect_from(*paths[name], port, timeout=10 if name in expected else 1, **options)
            )

        with ThreadPoolExecutor(len(paths)) as threads:
            return {
                name
                for name, is_reachable in zip(paths, threads.map(is_through, paths), strict=True)
                if is_reachable
            }

    def assert_allowed_sources(
        self, target: str, expected: set[str], port: int = 8080, *, ipv6: bool = False, **options: Any
    ) -> None:
        """Checks that only these clients reach the pod."""
        addresses = ADDRESSES6 if ipv6 else {**ADDRESSES, **OUTSIDE}
        paths = {name: (name, addresses[target]) for name in (*addresses, "node")}
        assert self.reachable_paths(paths, expected, port, **options) == expected

    def assert_allowed_targets(self, source: str, expected: set[str], port: int = 8080) -> None:
        """Checks that the pod reaches only these targets."""
        paths = {name: (source, address) for name, address in {**ADDRESSES, **OUTSIDE}.items()}
        assert self.reachable_paths(paths, expected, port) == expected

    def close(self) -> None:
        self.stop_network()
        super().close()


def label_selector(**match_labels: str) -> dict[str, Any]:
    return {"matchLabels": match_labels}
