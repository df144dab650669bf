"""A node's gateway and HAProxy, with a real API server, a controller manager and HTTP pods.

HAProxy, pods and clients run in a separate network namespace, where ports 80 and 443 are free.
"""

import base64
import contextlib
import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any, NamedTuple

from kubeforge.objects.gateway_api import crds
from tests.component.controller_manager.manager import Manager
from tests.component.gateway.answering import EchoPod
from tests.component.live_apiserver import RunningServer
from tests.component.netns import Namespace, Namespaces
from tests.ports import free_port
from tests.support.waiting import eventually

_ROOT = Path(__file__).parents[3]
_NETWORKING = "/apis/networking.k8s.io/v1"
GATEWAY_API = "/apis/gateway.networking.k8s.io/v1"
NODE_ADDRESS, NODE_IPV6 = "10.93.0.1", "fd00:93::1"
_PODS = range(10, 40)


class Pod(EchoPod):
    """A fake pod that listens in a network namespace."""

    def __init__(
        self, space: Namespace, name: str, address: str, context: ssl.SSLContext | None = None
    ) -> None:
        self.address = address
        self._connections: list[socket.socket] = []
        super().__init__(name, (address, 8080), is_bound=False)
        self.socket.close()
        self.socket = space.call(self._create_listener)
        if context is not None:
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self._thread = threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True)
        self._thread.start()

    def _create_listener(self) -> socket.socket:
        sock = socket.socket(_address_family(self.address))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((self.address, 8080))
        sock.listen(128)
        return sock

    def end(self) -> None:
        self.shutdown()
        self.server_close()
        self._thread.join(5)


class Address(NamedTuple):
    """The address of a backend that is served by a program other than ``Pod``."""

    address: str


_HTTP2 = """
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
frontend calls
    bind {}:8080 proto h2{}
    http-request return status 200 hdr content-type application/grpc hdr grpc-status 0
"""


class IngressEnvironment:
    """``addresses`` are the node's. Pods use the IP family of the first one."""

    def __init__(
        self, server: RunningServer, directory: Path, addresses: tuple[str, ...] = (NODE_ADDRESS,)
    ) -> None:
        self.addresses = addresses
        self.server, self.directory, self.admin = server, directory, server.admin
        self.manager = Manager(server, directory)
        self._cleanup = contextlib.ExitStack()
        self.spaces = self._cleanup.enter_context(contextlib.closing(Namespaces()))
        self.space = self.spaces.add("gateway")
        self._health_port = free_port()
        self._pod_indexes = iter(_PODS)
        self.ports = 80, 443
        self.command_prefixes: dict[str, list[str]] = {}
        """The words to put before the commands ``gateway`` and ``haproxy``."""

    def start(self, *flags: str) -> None:
        """``flags`` are additional controller manager flags."""
        self.flags = flags
        for address in self.addresses:
            local_addresses = [address, *(_pod_address(number, ipv6=":" in address) for number in _PODS)]
            self.space.ip(*(f"addr add {ip} dev lo" for ip in local_addresses))
        self._register_node()
        for crd in crds.build_crds():
            path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
            created = self.admin.post(path, crd)
            assert created.status == 201, created.body
            resource_path = f"{GATEWAY_API}/{crd['spec']['names']['plural']}"
            eventually(
                lambda resource_path=resource_path: self.admin.get(resource_path).status == 200, resource_path
            )
        # No kubelet reports the node's status.
        self.manager.start("--gateway=nodes", "--node-monitor-grace-period=24h", *flags)
        self._cleanup.callback(self.manager.stop)
        state, run = self.directory / "state", self.directory / "run"
        state.mkdir()
        run.mkdir()
        kubeconfig = self.server.kubeconfig("system:gateway:node-1", "system:gateways")
        self.start_gateway = lambda: self._start_process(
            "gateway",
            *(sys.executable, "-m", "control_plane.node.gateway", f"--kubeconfig={kubeconfig}"),
            *(f"--state-dir={state}", f"--run-dir={run}", "--max-connections=500"),
            *(f"--http-bind-address=*:{self.ports[0]}", f"--https-bind-address=*:{self.ports[1]}"),
            "--name-servers=127.0.0.1",  # in HAProxy's network namespace
            f"--healthz-bind-address=127.0.0.1:{self._health_port}",
        )
        self.gateway = self.start_gateway()
        eventually((state / "current/haproxy.cfg").exists, "the first configuration")
        self.haproxy = self._start_process(
            "haproxy",
            *("ip", "netns", "exec", self.space.name, "haproxy", "-W", "-S", f"{run}/master.sock,mode,600"),
            *("-C", f"{state}/current", "-f", "haproxy.cfg"),
        )
        eventually(
            lambda: self.admin.get(f"{_NETWORKING}/ingressclasses/kubeforge").status == 200, "the class"
        )

    def make(self, *objects: dict[str, Any]) -> None:
        """Creates Gateway API objects."""
        for obj in objects:
            kind = obj["kind"].lower()
            kinds = f"{kind.removesuffix('y')}ies" if kind.endswith("policy") else f"{kind}s"
            body = {"apiVersion": GATEWAY_API.removeprefix("/apis/"), **obj}
            created = self.admin.post(f"{GATEWAY_API}/namespaces/default/{kinds}", body)
            assert created.status == 201, created.body

    def status(self, kind: str, name: str) -> dict[str, Any]:
        stored: dict[str, Any] = self.admin.get(f"{GATEWAY_API}/namespaces/default/{kind}s/{name}").json
        return stored.get("status") or {}

    def _register_node(self) -> None:
        created = self.admin.post("/api/v1/nodes", {"metadata": {"name": "node-1"}})
        assert created.status == 201, created.body
        status = {
            "addresses": [{"type": "InternalIP", "address": address} for address in self.addresses],
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        assert self.admin.merge_patch("/api/v1/nodes/node-1/status", {"status": status}).status == 200

    def _start_process(self, name: str, *command: str) -> subprocess.Popen[bytes]:
        with (self.directory / f"{name}.log").open("ab") as log:
            environment = {**os.environ, "PYTHONPATH": str(_ROOT)}
            started = subprocess.Popen(
                [*self.command_prefixes.get(name, ()), *command],
                cwd=_ROOT,
                stdout=log,
                stderr=log,
                env=environment,
                start_new_session=True,
            )
        # HAProxy's master process forgets a SIGTERM that it receives together with a reload command.
        self._cleanup.callback(_stop_process_group, started, is_graceful="haproxy" not in command)
        return started

    def gateway_metrics(self) -> str:
        return self._ask_gateway("/metrics")

    def gateway_health(self) -> str:
        return self._ask_gateway("/healthz")

    def _ask_gateway(self, path: str) -> str:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._health_port, 10)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def close(self) -> None:
        """Stops and removes everything, even if one step fails."""
        self._cleanup.close()

    def pod(self, name: str, *, ipv6: bool | None = None, context: ssl.SSLContext | None = None) -> Pod:
        """Starts a pod, which serves TLS if ``context`` is given."""
        is_ipv6 = ":" in self.addresses[0] if ipv6 is None else ipv6
        address = _pod_address(next(self._pod_indexes), ipv6=is_ipv6)
        new_pod = Pod(self.space, name, address, context)
        self._cleanup.callback(new_pod.end)
        return new_pod

    def start_http2_pod(self, name: str, *, ipv6: bool = False, pair: tuple[str, ...] = ()) -> Address:
        """Starts a pod that serves only HTTP/2 and returns empty responses to gRPC calls."""
        address = _pod_address(next(self._pod_indexes), ipv6=ipv6)
        file = self.directory / f"{name}.cfg"
        pem = file.with_suffix(".pem")
        pem.write_text("".join(Path(part).read_text() for part in pair))
        tls = f" ssl crt {pem} alpn h2" if pair else ""
        file.write_text(_HTTP2.format(f"[{address}]" if ipv6 else address, tls))
        self._start_process(name, "ip", "netns", "exec", self.space.name, "haproxy", "-db", "-f", str(file))
        return Address(address)

    def create_service(
        self, name: str, *pods: Pod | Address, namespace: str = "default", **port: Any
    ) -> None:
        """Creates a Service on port 80 with ``pods`` as ready endpoints, in their IP family."""
        family = "IPv6" if ":" in pods[0].address else "IPv4"
        spec = {"ipFamilies": [family], "ports": [{"port": 80, "name": "web", **port}]}
        created = self.admin.post(
            f"/api/v1/namespaces/{namespace}/services", {"metadata": {"name": name}, "spec": spec}
        )
        assert created.status == 201, created.body
        body = {
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": family,
            "endpoints": _endpoints(pods),
            "ports": [{"name": "web", "port": 8080}],
        }
        created = self.admin.post(f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices", body)
        assert created.status == 201, created.body

    def set_endpoints(self, name: str, *pods: Pod) -> None:
        """Replaces a Service's endpoints with these pods."""
        path = f"/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/{name}"
        assert self.admin.merge_patch(path, {"endpoints": _endpoints(pods)}).status == 200

    def create_ingress(self, name: str, spec: dict[str, Any], **annotations: str) -> None:
        body = {"metadata": {"name": name, "annotations": annotations}, "spec": spec}
        created = self.admin.post(f"{_NETWORKING}/namespaces/default/ingresses", body)
        assert created.status == 201, created.body

    def secret(self, name: str, certificate: str, key: str) -> None:
        data = {
            part: base64.b64encode(Path(path).read_bytes()).decode()
            for part, path in (("tls.crt", certificate), ("tls.key", key))
        }
        body = {"metadata": {"name": name}, "type": "kubernetes.io/tls", "data": data}
        assert self.admin.post("/api/v1/namespaces/default/secrets", body).status == 201

    def send_request(
        self, host: str, path: str = "/", *, secure: bool = False, address: str = "", **headers: str
    ) -> tuple[int, Any]:
        """Returns the status, and the pod's response or the redirect location."""
        connection = self.connect(host, secure=secure, address=address)
        try:
            connection.request("GET", path, headers={"Host": host, **headers})
            response = connection.getresponse()
            body = response.read()
        finally:
            connection.close()
        location = response.getheader("Location")
        return response.status, location or (json.loads(body) if response.status == 200 else body)

    def dial(self, port: int, address: str = "") -> socket.socket:
        """Connects to the node from inside the network namespace."""
        target = address or self.addresses[0], port
        return self.space.call(lambda: socket.create_connection(target, 10))

    def connect(self, host: str, *, secure: bool = False, address: str = "") -> http.client.HTTPConnection:
        """With TLS, the certificate must be valid for ``host``."""
        connection = http.client.HTTPConnection(host, timeout=10)
        connected = self.dial(self.ports[secure], address)
        if secure:
            context = ssl.create_default_context(cafile=str(self.server.authority.cafile))
            connected = context.wrap_socket(connected, server_hostname=host)
        connection.sock = connected
        return connection

    def wait_for_response_from(self, host: str, path: str, pod: str, **options: Any) -> None:
        """Waits until the given pod responds to requests for this host and path."""

        def is_served_by_pod() -> bool:
            status, echoed = self.send_request(host, path, **options)
            return status == 200 and echoed["pod"] == pod

        eventually(
            is_served_by_pod, f"{host}{path} leads to {pod}", 20, passing=(OSError, http.client.HTTPException)
        )

    def events(self, name: str) -> list[str]:
        """The reasons of an Ingress's Events."""
        items = self.admin.get("/api/v1/namespaces/default/events").json["items"]
        return [event["reason"] for event in items if event["involvedObject"]["name"] == name]


def _address_family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _stop_process_group(process: subprocess.Popen[bytes], *, is_graceful: bool) -> None:
    try:
        if is_graceful:
            process.terminate()
            process.wait(60)
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait(60)


def _pod_address(number: int, *, ipv6: bool) -> str:
    return f"fd00:93::{number}" if ipv6 else f"10.93.0.{number}"


def _endpoints(pods: tuple[Pod | Address, ...]) -> list[dict[str, Any]]:
    return [{"addresses": [pod.address], "conditions": {"ready": True}} for pod in pods]


def ingress_path(service: str, path: str = "/", kind: str = "Prefix") -> dict[str, Any]:
    """A path of an Ingress."""
    return {
        "path": path,
        "pathType": kind,
        "backend": {"service": {"name": service, "port": {"name": "web"}}},
    }
