"""`kubeforge dev` never dials a simulated address, even on a computer where that address exists.

Everything runs in a private network namespace. All IPv4 addresses are local in it and lead to one trap.
"""

import contextlib
import json
import socket
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from control_plane.api.meta import Object
from kubeforge.dev import launch
from tests.component import netns
from tests.component.dev.conftest import KUBECTL
from tests.support.waiting import eventually

PORT = 8443
SIMULATED = "is simulated"
#: These are outside the simulation's own ranges, as the objects of a restored backup are.
RESTORED_POD, RESTORED_NODE, RESTORED_RANGE = "172.20.0.5", "192.0.2.5", "172.21.0.0/24"
REAL_SERVER = "192.0.2.80"


class Site:
    """A development cluster, and a listener on the port of every address."""

    def __init__(self, space: netns.Namespace, running: launch.RunningCluster, trap: socket.socket) -> None:
        self._space, self._running, self._trap = space, running, trap

    def kubectl(self, *arguments: str, stdin: Object | None = None) -> str:
        command = ["ip", "netns", "exec", self._space.name, str(KUBECTL), "--request-timeout=10s"]
        command += [f"--kubeconfig={self._running.kubeconfig}", *arguments]
        result = subprocess.run(command, input=json.dumps(stdin), capture_output=True, text=True, timeout=120)
        return result.stdout + result.stderr

    def apply(self, api_version: str, kind: str, name: str, **fields: Any) -> str:
        obj = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}
        return self.kubectl("apply", "--validate=false", "-f", "-", stdin=obj)

    def set_status(self, target: str, status: Object) -> None:
        patch = json.dumps({"status": status})
        assert "patched" in self.kubectl("patch", target, "--subresource=status", "--type=merge", "-p", patch)

    def dialed_addresses(self) -> list[str]:
        """Returns the addresses that got a connection since the last call."""
        addresses = []
        with contextlib.suppress(BlockingIOError):
            while True:
                with self._trap.accept()[0] as connection:
                    addresses.append(connection.getsockname()[0])
        return addresses

    def call_webhook(self, name: str, client_config: Object) -> str:
        """Returns the error of a request that needs this webhook."""
        webhook = {
            "name": f"{name}.example.com",
            "clientConfig": client_config,
            "objectSelector": {"matchLabels": {"webhook": name}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["*"]}],
            "sideEffects": "None",
            "timeoutSeconds": 2,
            "admissionReviewVersions": ["v1"],
        }
        self.apply(
            "admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", name, webhooks=[webhook]
        )
        label = ("label", "--dry-run=server", "namespace", "default", f"webhook={name}")
        return eventually(lambda: "webhook" in (output := self.kubectl(*label)) and output, "a webhook call")


def service(name: str) -> Object:
    return {"namespace": "default", "name": name, "port": PORT}


def populate(site: Site) -> None:
    ports = [{"port": PORT}]
    site.kubectl("run", "web", "--image=web", "--labels=app=web")
    site.apply("v1", "Service", "web", spec={"selector": {"app": "web"}, "ports": ports})
    site.apply("v1", "Service", "alias", spec={"type": "ExternalName", "externalName": "10.96.0.1"})
    site.apply(
        "v1", "Pod", "restored", spec={"nodeName": "gone", "containers": [{"name": "c", "image": "i"}]}
    )
    lost_node = {"name": "gone", "annotations": {"simulation.kubeforge.io/state": "lost"}}
    site.apply("v1", "Node", "gone", metadata=lost_node, spec={"podCIDR": RESTORED_RANGE})
    site.set_status("pod/restored", {"podIP": RESTORED_POD, "podIPs": [{"ip": RESTORED_POD}]})
    assert "met" in site.kubectl("wait", "pod/web", "--for=condition=Ready", "--timeout=60s")


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        space = stack.enter_context(contextlib.closing(netns.Namespaces())).add("dev")
        space.ip("route add local 0.0.0.0/0 dev lo")
        trap = stack.enter_context(space.call(lambda: socket.create_server(("0.0.0.0", PORT))))
        trap.setblocking(False)
        options = launch.Options(arguments=(f"--service=default/routed=10.96.9.9:{PORT}",))
        created = Site(space, stack.enter_context(space.call(lambda: launch.start(options))), trap)
        populate(created)
        yield created


@pytest.fixture(autouse=True)
def _empty_trap(site: Site) -> None:
    site.dialed_addresses()


@pytest.mark.parametrize(
    ("name", "client_config"),
    [
        ("service", {"service": service("web")}),
        ("external-name", {"service": service("alias")}),
        ("cluster-ip", {"url": f"https://10.96.0.77:{PORT}/"}),
        ("mapped", {"url": f"https://[::ffff:10.128.0.77]:{PORT}/"}),
        ("as-a-number", {"url": f"https://175112193:{PORT}/"}),
        ("service-name", {"url": f"https://web.default.svc:{PORT}/"}),
        ("restored-range", {"url": f"https://172.21.0.9:{PORT}/"}),
    ],
)
def test_dev_cluster_does_not_dial_simulated_admission_webhook(
    site: Site, name: str, client_config: Object
) -> None:
    error = site.call_webhook(name, client_config)
    assert site.dialed_addresses() == []
    assert SIMULATED in error and "--service" in error


def test_dev_cluster_does_not_dial_simulated_conversion_webhook(site: Site) -> None:
    schema = {"openAPIV3Schema": {"type": "object"}}
    versions = [
        {"name": name, "served": True, "storage": name == "v1", "schema": schema} for name in ("v1", "v2")
    ]
    webhook = {"clientConfig": {"service": service("web")}, "conversionReviewVersions": ["v1"]}
    spec = {
        "group": "example.com",
        "names": {"kind": "Widget", "plural": "widgets"},
        "scope": "Cluster",
        "versions": versions,
        "conversion": {"strategy": "Webhook", "webhook": webhook},
    }
    site.apply("apiextensions.k8s.io/v1", "CustomResourceDefinition", "widgets.example.com", spec=spec)
    site.kubectl("wait", "crd/widgets.example.com", "--for=condition=Established", "--timeout=60s")
    widget = {"apiVersion": "example.com/v2", "kind": "Widget", "metadata": {"name": "w"}}
    error = site.kubectl("create", "--raw=/apis/example.com/v2/widgets", "-f", "-", stdin=widget)
    assert site.dialed_addresses() == []
    assert SIMULATED in error


@pytest.mark.parametrize("path", ["pods/web", "services/web", "pods/restored"])
def test_dev_cluster_does_not_dial_simulated_proxy_target(site: Site, path: str) -> None:
    error = site.kubectl("get", f"--raw=/api/v1/namespaces/default/{path}:{PORT}/proxy/")
    assert site.dialed_addresses() == []
    assert SIMULATED in error


@pytest.mark.parametrize("address", [RESTORED_NODE, "localhost"])
def test_dev_cluster_does_not_dial_kubelet_of_restored_node(site: Site, address: str) -> None:
    addresses = [{"type": "InternalDNS", "address": address}]
    site.set_status(
        "node/gone", {"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": PORT}}}
    )
    errors = [site.kubectl("get", "--raw=/api/v1/nodes/gone/proxy/healthz"), site.kubectl("logs", "restored")]
    assert site.dialed_addresses() == []
    assert all(SIMULATED in error for error in errors), errors


@pytest.mark.parametrize(
    ("name", "client_config", "address"),
    [
        ("routed", {"service": service("routed")}, "10.96.9.9"),
        ("real", {"url": f"https://{REAL_SERVER}:{PORT}/"}, REAL_SERVER),
    ],
)
def test_dev_cluster_dials_routed_service_and_real_server(
    site: Site, name: str, client_config: Object, address: str
) -> None:
    site.call_webhook(name, client_config)
    assert set(site.dialed_addresses()) == {address}


def test_dev_cluster_does_not_dial_simulated_api_service(site: Site) -> None:
    spec = {"group": "a.example.com", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}
    spec |= {"service": service("web"), "insecureSkipTLSVerify": True}
    site.apply("apiregistration.k8s.io/v1", "APIService", "v1.a.example.com", spec=spec)
    try:
        condition = ("get", "--raw=/apis/apiregistration.k8s.io/v1/apiservices/v1.a.example.com")
        condition_text = eventually(
            lambda: "FailedDiscovery" in (text := site.kubectl(*condition)) and text, "a probe"
        )
        assert site.dialed_addresses() == []
        assert SIMULATED in condition_text
    finally:
        site.kubectl("delete", "--raw=/apis/apiregistration.k8s.io/v1/apiservices/v1.a.example.com")
