"""`gateway.http_port` and `https_port`, with a real API server, controller manager, gateway and HAProxy."""

import contextlib
import ssl
from pathlib import Path
from typing import Any

from kubeforge.config.gateway import GatewaySettings
from tests.component.gateway.ingress_environment import IngressEnvironment, ingress_path
from tests.component.gateway.objects import condition_states, gateway, route
from tests.support.waiting import eventually


def test_ingresses_and_gateways_are_served_on_other_ports(launcher: Any, tmp_path: Path) -> None:
    server, settings = launcher(), GatewaySettings(http_port=8000, https_port=8443)
    with contextlib.ExitStack() as stack:
        stack.callback(server.stop)
        env = stack.enter_context(contextlib.closing(IngressEnvironment(server, tmp_path)))
        env.ports = settings.ports
        env.start()
        patch = {"metadata": {"annotations": settings.class_annotations}}
        path = "/apis/networking.k8s.io/v1/ingressclasses/kubeforge"
        assert env.admin.merge_patch(path, patch).status == 200
        env.create_service("shop", env.pod("shop"))
        rules = [{"host": "shop.example", "http": {"paths": [ingress_path("shop", "/")]}}]
        env.create_ingress(
            "shop", {"rules": rules}, **{"traefik.ingress.kubernetes.io/router.entrypoints": "websecure"}
        )
        listeners = [{"name": f"p{port}", "port": port, "protocol": "HTTP"} for port in (80, 8000)]
        env.make(gateway("web", *listeners), route("blog", "blog.example", "shop", "web"))

        env.wait_for_response_from("blog.example", "/", "shop")
        eventually(lambda: env.send_request("shop.example", "/a?b") == (308, "https://shop.example/a?b"))
        assert env.send_request("shop.example:8000", "/a?b") == (308, "https://shop.example:8443/a?b")
        unverified = ssl.create_default_context()
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        with unverified.wrap_socket(env.dial(8443), server_hostname="shop.example") as connection:
            connection.sendall(b"GET / HTTP/1.1\r\nHost: shop.example:8443\r\n\r\n")
            assert connection.recv(12) == b"HTTP/1.1 200"
        for host, port in (("blog.example", "80"), ("blog.example:8000", "8000")):
            assert env.send_request(host)[1]["headers"]["x-forwarded-port"] == port

        def states() -> list[str]:
            listeners = env.status("gateway", "web").get("listeners") or ()
            return [condition_states(item["conditions"])["Accepted"] for item in listeners]

        eventually(lambda: states() == ["True Accepted", "False PortUnavailable"])
