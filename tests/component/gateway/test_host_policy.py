"""examples/ingress-hosts.yaml, in a real API server, covers every way in which an Ingress claims a host."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support import gateways
from tests.support.waiting import eventually

POLICY = Path(__file__).parents[3] / "examples/ingress-hosts.yaml"
BACKEND = {"service": {"name": "a", "port": {"number": 80}}}


@pytest.fixture(scope="module")
def create(launcher: Any) -> Iterator[Callable[..., int]]:
    server = launcher()

    def create_ingress(host: str, namespace: str = "shop", spec: Any = None, **annotations: str) -> int:
        item = gateways.ingress("one", host, {"/": "a"}, **annotations)
        body = {
            "metadata": {"name": "one", "annotations": item["metadata"]["annotations"]},
            "spec": item["spec"] | (spec or {}),
        }
        path = f"/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses?dryRun=All"
        response = server.admin.post(path, body)
        assert response.status == 201 or "every rule needs a host" in response.json["message"], response.body
        return int(response.status)

    try:
        metadata = {
            "name": "shop",
            "annotations": {"kubeforge.io/domains": "shop.example, www.brand.example"},
        }
        assert server.admin.post("/api/v1/namespaces", {"metadata": metadata}).status == 201
        plurals = ("validatingadmissionpolicies", "validatingadmissionpolicybindings")
        for plural, item in zip(plurals, yaml.safe_load_all(POLICY.read_text()), strict=True):
            response = server.admin.post(f"/apis/admissionregistration.k8s.io/v1/{plural}", item)
            assert response.status == 201, response.json["message"]
        eventually(lambda: create_ingress("bank.example") == 422, "the policy is enforced")
        yield create_ingress
    finally:
        server.stop()


def test_host_policy_allows_the_domains_of_the_namespace(create: Callable[..., int]) -> None:
    tls = {"tls": [{"hosts": ["*.shop.example"], "secretName": "tls"}, {"secretName": "other"}]}
    assert create("shop.example", spec=tls, server_alias="a.shop.example, www.brand.example") == 201
    assert create("www.shop.example", from_to_www_redirect="true") == 201


@pytest.mark.parametrize(
    ("host", "fields"),
    [
        pytest.param("myshop.example", {}, id="suffix"),
        pytest.param("", {}, id="no-host"),
        pytest.param("", {"spec": {"rules": [], "defaultBackend": BACKEND}}, id="no-rules"),
        pytest.param("shop.example", {"namespace": "default"}, id="no-annotation"),
        pytest.param("shop.example", {"spec": {"tls": [{"hosts": ["bank.example"]}]}}, id="tls"),
        pytest.param("shop.example", {"server_alias": "bank.example"}, id="alias"),
        pytest.param("shop.example", {"server_alias": "bank.example,a.shop.example"}, id="first-alias"),
        pytest.param("www.brand.example", {"from_to_www_redirect": "T"}, id="www-redirect"),
    ],
)
def test_host_policy_denies_other_hosts(
    create: Callable[..., int], host: str, fields: dict[str, Any]
) -> None:
    assert create(host, **fields) == 422
