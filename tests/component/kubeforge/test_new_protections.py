"""A protection that would break something is refused with its exceptions, but only until it is in force."""

import pytest
import yaml

from control_plane.lib.gateway import ingress_classes
from kubeforge import api_session
from kubeforge.protections import survey
from tests.component.apiserver.running_server import Launcher
from tests.component.kubeforge.builtin_cluster import Cluster
from tests.support import gateways
from tests.support.waiting import eventually

CLASS = "/apis/networking.k8s.io/v1/ingressclasses/kubeforge-nginx"
DEFAULTS = {"gateway": {"enabled": True, "nginx_class": True}}
OPEN = {
    "deny_external_ips": False,
    "gateway": DEFAULTS["gateway"]
    | {"exclusive_hosts": False, "restrict_auth_urls": False, "external_names": True},
}


@pytest.fixture
def cluster(tmp_path):
    """A cluster without the protections, whose routes `up` has never checked."""
    launcher = Launcher(tmp_path)
    try:
        created = Cluster(launcher(), tmp_path)
        for name in ("cp1", "w1"):
            assert created.admin.post("/api/v1/nodes", {"metadata": {"name": name}}).status == 201
        for name in ("shop", "blog", "certs"):
            assert created.admin.post("/api/v1/namespaces", {"metadata": {"name": name}}).status == 201
        created.converge(OPEN)
        created.edit(CLASS, {"metadata": {"annotations": {ingress_classes.PROTECTIONS_CHECKED: None}}})
        yield created
    finally:
        launcher.close()


def findings(cluster, settings):
    inventory, state = cluster.admin_host(settings)
    return api_session.run(state, lambda api: survey.run(api, inventory.settings))


def create(cluster, resource, namespace, name, expect=201, annotations=None, **fields):
    group = "/apis/networking.k8s.io/v1" if resource == "ingresses" else "/api/v1"
    body = {"metadata": {"name": name, "annotations": annotations}, **fields}
    response = cluster.admin.post(f"{group}/namespaces/{namespace}/{resource}", body)
    assert response.status == expect, response.body


def publish(cluster, namespace, name, host, spec=(), **annotations):
    item = gateways.ingress(name, host, {f"/{name}": "web"}, **annotations)
    annotations = item["metadata"]["annotations"]
    create(cluster, "ingresses", namespace, name, annotations=annotations, spec=item["spec"] | dict(spec))


def expose(cluster, namespace, name, address, expect=201):
    create(
        cluster, "services", namespace, name, expect, spec={"ports": [{"port": 80}], "externalIPs": [address]}
    )


def test_printed_exceptions_lift_the_refusal_and_allow_nothing_else(cluster):
    assert findings(cluster, DEFAULTS).problems == []
    for namespace in ("shop", "blog"):
        publish(cluster, namespace, namespace, "shared.example")
    publish(cluster, "shop", "own", "own.example", auth_url="http://missing.shop.svc/")
    publish(cluster, "shop", "sso", "sso.example", auth_url="http://auth.blog.svc.cluster.local/")
    publish(cluster, "blog", "one", "one.wild.test")
    publish(cluster, "shop", "wild", "*.wild.test")
    create(cluster, "secrets", "certs", "tls", **gateways.tls_secret(gateways.create_ca().pair))
    publish(
        cluster, "certs", "tls", "certs.example", {"tls": [{"hosts": ["*.tls.test"], "secretName": "tls"}]}
    )
    publish(cluster, "blog", "borrower", "blog.tls.test")
    create(cluster, "services", "blog", "web", spec={"type": "ExternalName", "externalName": "files.example"})
    publish(cluster, "blog", "files", "files.test", {"ingressClassName": "nginx"})
    expose(cluster, "shop", "outside", "192.0.2.80")

    found = findings(cluster, DEFAULTS)
    exceptions = yaml.safe_load("\n".join(found.inventory_lines()))["kubeforge"]
    hosts = exceptions["gateway"]["host_namespaces"]
    # The Ingresses may have been created in the same second, so either can be the older one.
    assert hosts.pop("*.wild.test", ["shop"]) == ["shop"] and hosts.pop("one.wild.test") == ["blog"]
    assert exceptions == {
        "allowed_external_ips": {"shop": ["192.0.2.80"]},
        "gateway": {
            "host_namespaces": {"shared.example": ["blog", "shop"], "blog.tls.test": ["blog", "certs"]},
            "auth_url_hosts": ["auth.blog.svc.cluster.local"],
            "external_name_hosts": ["files.example"],
        },
    }, found.problems
    settings = found.settings | {"gateway": DEFAULTS["gateway"] | found.settings["gateway"]}
    assert findings(cluster, settings).problems == []

    cluster.converge(settings)
    eventually(lambda: not findings(cluster, DEFAULTS).problems, "the policy is in force")
    expose(cluster, "shop", "again", "192.0.2.80")
    expose(cluster, "shop", "other", "192.0.2.81", expect=403)
    expose(cluster, "blog", "other", "192.0.2.80", expect=403)
    create(cluster, "services", "blog", "plain", spec={"ports": [{"port": 80}]})
    publish(cluster, "certs", "intruder", "shared.example", auth_url="http://a.shop.svc/", ssl_ciphers="HIGH")
    assert findings(cluster, settings).problems == []


def test_routes_that_would_be_closed_are_named_before_the_upgrade(cluster):
    publish(cluster, "shop", "plain", "plain.example", {"tls": [{"secretName": "missing"}]})
    publish(cluster, "shop", "redirected", "nginx.example", {"tls": [{}], "ingressClassName": "nginx"})
    publish(cluster, "shop", "exempt", "exempt.example", {"tls": [{}]}, ssl_redirect="false")
    publish(cluster, "shop", "ciphers", "ciphers.example", ssl_ciphers="HIGH")
    publish(cluster, "shop", "closed", "closed.example", ssl_ciphers="HIGH", enable_modsecurity="true")
    publish(cluster, "shop", "verified", "verified.example", proxy_ssl_verify="on", backend_protocol="HTTPS")
    found = findings(cluster, DEFAULTS)
    assert [problem.split()[1] for problem in found.problems] == ["shop/ciphers", "shop/plain"]
    assert len(found.risks) == 1 and "shop/verified" in found.risks[0]
    assert "kubeforge.io/ssl-redirect=false" in found.remedies[-1] and not found.settings
