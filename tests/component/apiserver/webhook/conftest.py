"""A webhook server process, and helpers that register its webhooks."""

import base64
import http.client
import json
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.component.apiserver.running_server import Authority, Client, Launcher, RunningServer

_PROGRAM = Path(__file__).with_name("webhook_server.py")
_GROUP = "/apis/admissionregistration.k8s.io/v1"
_names = iter(range(1_000_000))


class WebhookServer:
    """``ca`` issued its certificate, which also covers the Service ``hook`` in ``hooks``."""

    def __init__(self, ca: Authority) -> None:
        self.authority = ca
        certificate, key = ca.issue("webhook", usage="server", names=("hook.hooks.svc",))
        self.process = subprocess.Popen(
            [sys.executable, str(_PROGRAM), certificate, key, str(ca.cafile)],
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        self.port = int(self.process.stdout.readline())

    @property
    def ca_bundle(self) -> str:
        return base64.b64encode(self.authority.cafile.read_bytes()).decode()

    def url(self, path: str) -> str:
        return f"https://127.0.0.1:{self.port}{path}"

    def _request(self, method: str, path: str, body: Any = None) -> Any:
        context = ssl.create_default_context(cafile=str(self.authority.cafile))
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=context, timeout=10)
        try:
            connection.request(method, path, None if body is None else json.dumps(body).encode())
            with connection.getresponse() as response:
                return json.loads(response.read())
        finally:
            connection.close()

    def set_behavior(self, path: str, **behaviour: Any) -> None:
        self._request("POST", "/~behave", {"path": path, **behaviour})

    def received_requests(self, path: str = "") -> list[dict[str, Any]]:
        received = self._request("GET", "/~seen")
        return [item for item in received if not path or item["path"] == path]

    def forget(self) -> None:
        self._request("DELETE", "/~seen")

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(60)
        if self.process.stdout is not None:
            self.process.stdout.close()


class Hooks:
    """Registers webhooks, and removes them at the end of the test."""

    def __init__(self, apiserver: RunningServer, server: WebhookServer, namespace: str) -> None:
        self.admin: Client = apiserver.admin
        self.server = server
        self.namespace = namespace
        self._registered: list[str] = []

    def webhook_entry(self, path: str, **changes: Any) -> dict[str, Any]:
        """One webhook for ConfigMaps in the test's namespace."""
        return {
            "name": f"{path.strip('/').replace('/', '-')}.example.com",
            "clientConfig": {"url": self.server.url(path), "caBundle": self.server.ca_bundle},
            "rules": [
                {
                    "operations": ["CREATE", "UPDATE"],
                    "apiGroups": [""],
                    "apiVersions": ["v1"],
                    "resources": ["configmaps"],
                }
            ],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.namespace}},
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "timeoutSeconds": 5,
        } | changes

    def register(self, kind: str, *entries: dict[str, Any], name: str = "") -> str:
        """``kind``: mutating or validating."""
        name = name or f"hooks-{next(_names)}"
        path = f"{_GROUP}/{kind}webhookconfigurations"
        response = self.admin.post(path, {"metadata": {"name": name}, "webhooks": list(entries)})
        assert response.status == 201, response.body
        self._registered.append(f"{path}/{name}")
        return name

    def close(self) -> None:
        for path in self._registered:
            self.admin.request("DELETE", path)
        self.server.forget()


@pytest.fixture(scope="session")
def webhook_server(launcher: Launcher) -> Iterator[WebhookServer]:
    server = WebhookServer(launcher.authority)
    yield server
    server.stop()


@pytest.fixture
def hooks(apiserver: RunningServer, webhook_server: WebhookServer, namespace: str) -> Iterator[Hooks]:
    registrar = Hooks(apiserver, webhook_server, namespace)
    yield registrar
    registrar.close()


def config_map(name: str, **fields: Any) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, **fields}
