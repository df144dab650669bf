"""Guards for the advisories of ingress-nginx that no test of a feature covers; see docs/advisories.md."""

import base64

import pytest

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import ingress
from control_plane.lib.gateway.model import Plan
from control_plane.node.gateway import haproxy_config
from tests.support import gateways

CLASSES = ({"metadata": {"name": ingress.CLASS}, "spec": {"controller": ingress.CONTROLLER}},)


def compile_ingresses(*items: Object, secrets: dict[ObjectKey, Object]) -> Plan:
    return ingress.compile_ingresses(ingress.Cluster(items, CLASSES, {}, secrets, lambda *_: ()))


def secret(key: str, content: bytes) -> Object:
    return {"data": {key: base64.b64encode(content).decode()}}


@pytest.mark.parametrize(
    "name",
    [
        "auth_method",
        "auth_proxy_set_headers",
        "auth_tls_match_cn",
        "mirror_target",
        "mirror_host",
        "auth_url",
    ],
)
@pytest.mark.parametrize("sign", ["\n", "\r", " ", "#", '"', "';"])
def test_annotations_named_in_advisories_never_reach_the_configuration(name: str, sign: str) -> None:
    annotations = {"auth_url": "http://a/", "auth_tls_secret": "ca"}
    annotations[name] = f"{annotations.get(name, 'GET')}{sign}zq"
    secrets = {ObjectKey("default", "ca"): secret("ca.crt", gateways.create_ca().pair.certificate)}
    plan = compile_ingresses(gateways.ingress("one", "h.example", {"/": "a"}, **annotations), secrets=secrets)
    slots = haproxy_config.assign_server_slots({}, plan.backends)
    config = haproxy_config.render(plan, slots, haproxy_config.Settings(), b"").contents[
        haproxy_config.CONFIG
    ]
    assert plan.sites and f"{sign}zq".encode() not in config


def test_hyphens_cannot_make_two_namespaces_share_passwords() -> None:
    keys = ObjectKey("a-b", "c"), ObjectKey("a", "b-c")
    items = (
        gateways.ingress(
            "one", key.namespace, {"/": "a"}, namespace=key.namespace, auth_type="basic", auth_secret=key.name
        )
        for key in keys
    )
    secrets = {key: secret("auth", f"user:{{PLAIN}}{key.name}".encode()) for key in keys}
    passwords = compile_ingresses(*items, secrets=secrets).passwords
    assert sorted(users["user"] for users in passwords.values()) == ["{PLAIN}b-c", "{PLAIN}c"]
