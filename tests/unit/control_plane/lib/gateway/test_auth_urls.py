"""A restricted auth-url reaches only the Services of its namespace and the administrator's hosts."""

import pytest

from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway import ingress
from kubeforge.config.gateway import GatewaySettings
from tests.support import gateways

SPECS = {
    "a": {"clusterIP": "10.96.0.9"},
    "headless": {"clusterIP": "None"},
    "external": {"type": "ExternalName", "externalName": "a.other.svc.cluster.local"},
    "web-kubeforge": {"clusterIP": "10.96.0.8"},
}


def destination(url: str, *, is_restricted: bool = True) -> str:
    """Returns the rule that chooses the address of the auth-url, or the Event's message."""
    settings = GatewaySettings(restrict_auth_urls=is_restricted, auth_url_hosts=("*.sso.test", "192.0.2.1"))
    metadata = {"name": ingress.CLASS, "annotations": settings.class_annotations}
    classes = ({"metadata": metadata, "spec": {"controller": ingress.CONTROLLER}},)
    labels = {"gateway.networking.k8s.io/gateway-name": "web"}
    services = {
        ObjectKey(namespace, name): {
            "metadata": {"namespace": namespace, "name": name, "labels": labels},
            "spec": {"ports": [{"port": 80}], **spec},
        }
        for name, spec in SPECS.items()
        for namespace in ("default", "other")
    }
    item = gateways.ingress("i", "h.test", {"/": "a"}, auth_url=url)
    plan = ingress.compile_ingresses(ingress.Cluster((item,), classes, services, {}, lambda *_: ()))
    if plan.faults:
        assert [route.backend for site in plan.sites for route in site.routes] == ["_forbidden"]
        return plan.faults[0].message
    return next(backend.lines[0] for backend in plan.backends if backend.name.startswith("_auth"))


@pytest.mark.parametrize(
    ("host", "address"),
    [
        ("a.default.svc.cluster.local", "10.96.0.9"),
        ("A.default.svc", "10.96.0.9"),
        ("a.default.svc.elsewhere.test", "10.96.0.9"),
        ("login.sso.test", "login.sso.test"),
        ("192.0.2.1", "192.0.2.1"),
    ],
)
def test_own_service_and_listed_hosts_are_reached(host, address):
    assert f"str({address})" in destination(f"http://{host}/auth")


@pytest.mark.parametrize(
    "host",
    [
        *("a.other.svc.cluster.local", "10-244-0-5.default.pod.cluster.local", "192.0.2.2", "$host"),
        *("evilsso.test", "a.default.svc:81", "missing.default.svc", "headless.default.svc"),
        *("external.default.svc", "web-kubeforge.default.svc"),
    ],
)
def test_any_other_host_closes_the_ingress_only_with_the_setting(host):
    assert "get 403: auth-url names" in destination(f"http://{host}/auth")
    assert "txn.ip" in destination(f"http://{host}/auth", is_restricted=False)
