"""Gateways in a real HAProxy, without a cluster: objects → configuration files → routing."""

import asyncio
import contextlib
import datetime
import functools
import http.client
import json
import os
import socket
import ssl
import subprocess
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import gateway_api, host_claims, ingress, ingress_classes
from control_plane.lib.gateway.model import Plan, merge_plans
from control_plane.lib.gateway.nginx import body_limit
from control_plane.lib.tls import certificates
from control_plane.node.gateway import haproxy_config, haproxy_process
from tests.component.gateway.answering import EchoPod
from tests.ports import free_port
from tests.support.gateways import cluster
from tests.support.waiting import eventually


@functools.cache
def has_filters() -> bool:
    """Whether the HAProxy on the PATH has Lua filters, which Ubuntu 22.04's lacks."""
    return asyncio.run(haproxy_process.installed_version()) >= body_limit.MINIMUM_VERSION


class Pod(EchoPod):
    """A fake pod that starts serving as soon as it is created."""

    def __init__(self, name: str) -> None:
        super().__init__(name, ("127.0.0.1", 0))
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()


class Proxy:
    """An HAProxy for Gateways, whose listener ports are mapped to free local ports."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.pods = {name: Pod(name) for name in ("a", "b", "c")}
        self.settings: dict[str, Any] = {}
        """Further fields of ``haproxy_config.Settings``, for the next start."""
        self.class_annotations: dict[str, str] = {}
        self._ports: dict[tuple[str, int], int] = {}
        self._process: subprocess.Popen[bytes] | None = None

    def _local_port(self, key: Any, port: int) -> int:
        return self._ports.setdefault((key.name, port), free_port())

    def serve(self, *objects: Object, **options: Any) -> gateway_api.Outcome:
        """Each pod has a Service with its name, and the Service ``all`` has all pods."""
        services = {name: [("127.0.0.1", int(pod.server_port))] for name, pod in self.pods.items()}
        services["all"] = [endpoint for service in services.values() for endpoint in service]
        outcome = gateway_api.build_plan(
            cluster(*objects, services=services, port_of=self._local_port, **options)
        )
        self._start_haproxy(outcome.plan, free_port(), free_port())
        return outcome

    def serve_ingresses_and_gateways(
        self, *objects: Object, secrets: Mapping[ObjectKey, Object] | None = None
    ) -> Plan:
        """Serves Ingresses, and Gateways on the same two ports. Every namespace has each pod's Service."""
        ports = {port: self._local_port(ObjectKey("default", "web"), port) for port in (80, 443, 8080)}
        endpoints = {name: [("127.0.0.1", int(pod.server_port))] for name, pod in self.pods.items()}
        ingresses = tuple(obj for obj in objects if obj["kind"] == "Ingress")
        gateway_objects = [obj for obj in objects if obj["kind"] != "Ingress"]
        base = cluster(
            *gateway_objects, services=endpoints, secrets=secrets, port_of=lambda _, port: ports[port]
        )
        services = {
            ObjectKey(namespace, key.name): {
                **service,
                "metadata": {"name": key.name, "namespace": namespace},
            }
            for namespace in {obj["metadata"]["namespace"] for obj in objects}
            for key, service in base.services.items()
        }
        classes = (
            {
                "metadata": {"name": ingress.CLASS, "annotations": self.class_annotations},
                "spec": {"controller": ingress.CONTROLLER},
            },
        )
        decision = host_claims.decide(ingresses, classes, base.objects, [])
        refused, is_exclusive = decision.refused, ingress_classes.read(classes).exclusive_hosts
        base = msgspec.structs.replace(
            base, services=services, refused_hosts=refused, has_exclusive_hosts=is_exclusive
        )
        plan = merge_plans(
            ingress.compile_ingresses(
                ingress.Cluster(
                    ingresses, classes, services, dict(base.secrets), base.slices_of, refused_hosts=refused
                )
            ),
            gateway_api.build_plan(base).plan,
        )
        # The Gateways have separate ports here only so that no test needs root.
        frontends = tuple(msgspec.structs.replace(frontend, address="") for frontend in plan.frontends)
        plan = msgspec.structs.replace(plan, frontends=frontends, host_users=decision.users)
        if all(frontend.port != ports[8080] for frontend in frontends):
            del self._ports["web", 8080]
        self._start_haproxy(plan, ports[80], ports[443])
        return plan

    def _start_haproxy(self, plan: Plan, http_port: int, https_port: int) -> None:
        settings = haproxy_config.Settings(
            http=f"127.0.0.1:{http_port}",
            https=f"127.0.0.1:{https_port}",
            metrics=f"127.0.0.1:{free_port()}",
            socket=str(self._directory / "admin.sock"),
            max_connections=200,
            **{"has_filters": has_filters()} | self.settings,
        )
        slots = haproxy_config.assign_server_slots({}, plan.backends)
        now, lifetime = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=2)
        pair = certificates.create_ca("nobody", "ecdsa-p256", lifetime, now).pair
        certificate = pair.certificate + pair.key
        for name, content in haproxy_config.render(plan, slots, settings, certificate).contents.items():
            (self._directory / name).write_bytes(content)
        self._stop()
        with (self._directory / "log").open("wb") as log:
            self._process = subprocess.Popen(
                ["haproxy", "-db", "-C", self._directory, "-f", str(self._directory / haproxy_config.CONFIG)],
                stdout=log,
                stderr=log,
            )
        eventually(self._is_listening, "HAProxy answers", passing=(OSError,))
        # A warning is how HAProxy announces that a later version will reject a configuration.
        assert "[WARNING]" not in (log_text := (self._directory / "log").read_text()), log_text

    def _is_listening(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self._directory / "log").read_text()
        for port in self._ports.values():
            socket.create_connection(("127.0.0.1", port), 5).close()
        return True

    def dial(
        self,
        port: int,
        context: ssl.SSLContext | None = None,
        host: str = "h.example",
        session: ssl.SSLSession | None = None,
        source: str = "127.0.0.1",
    ) -> socket.socket:
        """Connects to a port of the Gateway ``web``, over TLS if ``context`` is given. Raises: OSError."""
        sock = socket.create_connection(("127.0.0.1", self._ports["web", port]), 10, (source, 0))
        return context.wrap_socket(sock, server_hostname=host, session=session) if context else sock

    def send_request(
        self,
        path: str = "/",
        host: str = "h.example",
        *,
        method: str = "GET",
        port: int = 80,
        context: ssl.SSLContext | None = None,
        body: bytes | None = None,
        **headers: str,
    ) -> tuple[int, Any]:
        """Returns the status, and the pod's response or the redirect location. Raises: OSError."""
        connection = http.client.HTTPConnection(host, timeout=10)
        connection.sock = self.dial(port, context, host)
        request_headers = {"Host": host, **{name.replace("_", "-"): value for name, value in headers.items()}}
        with contextlib.closing(connection):
            connection.request(method, path, body, request_headers)
            response = connection.getresponse()
            content = response.read()
        self.answer = response
        return response.status, response.getheader("Location") or (
            json.loads(content) if response.status == 200 else content
        )

    def cpu_seconds(self) -> float:
        """The CPU time that HAProxy has used."""
        assert self._process is not None
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def pod(self, *arguments: Any, **options: Any) -> str:
        """Returns the name of the pod that responds, or else the status."""
        status, echoed = self.send_request(*arguments, **options)
        return str(echoed["pod"] if status == 200 else status)

    def close(self) -> None:
        self._stop()
        for pod in self.pods.values():
            pod.shutdown()
            pod.server_close()

    def _stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(60)
