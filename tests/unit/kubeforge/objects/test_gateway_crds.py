"""The Gateway API CRDs as an API server accepts them, and what they reject."""

from typing import Any

import pytest

from control_plane.apiserver.apiextensions import cel_rules, crd_validation
from control_plane.lib.gateway import kinds
from kubeforge.objects.gateway_api import crds, parts

DEFINITIONS = {crd["spec"]["names"]["kind"]: crd for crd in crds.build_crds()}


@pytest.mark.parametrize("kind", DEFINITIONS)
def test_each_gateway_api_crd_passes_crd_validation(kind: str) -> None:
    spec = {**DEFINITIONS[kind]["spec"], "conversion": {"strategy": "None"}}
    stored = [version["name"] for version in spec["versions"] if version["storage"]]
    full_crd = {**DEFINITIONS[kind], "spec": spec, "status": {"storedVersions": stored}}
    assert [str(error) for error in crd_validation.validate(full_crd)] == []


def test_gateway_crd_plurals_match_resources_that_gateway_watches() -> None:
    plurals = {kind: crd["spec"]["names"]["plural"] for kind, crd in DEFINITIONS.items()}
    assert plurals == {resource.kind: resource.resource for resource in kinds.ALL}


def rejected_field_paths(kind: str, spec: Any) -> list[str]:
    (schema, *_) = [version["schema"]["openAPIV3Schema"] for version in DEFINITIONS[kind]["spec"]["versions"]]
    return [
        str(error).partition(": ")[0]
        for error in cel_rules.compile_root_rules(schema).validate({"spec": spec}, None)
    ]


def listener(name: str, port: int, **extra: Any) -> dict[str, Any]:
    return {"name": name, "port": port, "protocol": "HTTP", **extra}


def route(**rule: Any) -> dict[str, Any]:
    """A route with one rule and the API server's defaults."""
    return {"rules": [{"matches": [{"path": {"type": "PathPrefix", "value": "/"}}], **rule}]}


def policy(targets: list[dict[str, Any]], **validation: Any) -> dict[str, Any]:
    return {"targetRefs": targets, "validation": {"hostname": "a.example", **validation}}


REWRITE = {
    "type": "URLRewrite",
    "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}},
}
REDIRECT = {"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}
SERVICE = {"group": "", "kind": "Service", "name": "web"}
PARENT = {"group": parts.GROUP, "kind": "Gateway", "name": "web"}


@pytest.mark.parametrize(
    ("kind", "spec", "where"),
    [
        ("Gateway", {"listeners": [listener("a", 80), listener("b", 80, hostname="b.example")]}, []),
        ("Gateway", {"listeners": [listener("a", 80), listener("b", 80)]}, ["spec.listeners"]),
        ("Gateway", {"listeners": [listener("a", 80, tls={"mode": "Passthrough"})]}, ["spec.listeners"]),
        ("Gateway", {"listeners": [listener("a", 443, protocol="TLS")]}, ["spec.listeners"]),
        (
            "Gateway",
            {
                "listeners": [
                    listener("a", 443, protocol="HTTPS", tls={"mode": "Terminate", "certificateRefs": []})
                ]
            },
            ["spec.listeners[0].tls"],
        ),
        ("HTTPRoute", route(filters=[REWRITE], backendRefs=[{**SERVICE, "port": 80}]), []),
        ("HTTPRoute", route(backendRefs=[SERVICE]), ["spec.rules[0].backendRefs[0]"]),
        ("HTTPRoute", route(filters=[REDIRECT], backendRefs=[{**SERVICE, "port": 80}]), ["spec.rules[0]"]),
        ("HTTPRoute", route(filters=[REDIRECT, REWRITE]), ["spec.rules[0].filters"]),
        ("HTTPRoute", route(filters=[{"type": "CORS"}]), ["spec.rules[0].filters[0]"]),
        (
            "HTTPRoute",
            route(filters=[REWRITE], matches=[{"path": {"type": "Exact", "value": "/a"}}]),
            ["spec.rules[0]"],
        ),
        (
            "HTTPRoute",
            route(matches=[{"path": {"type": "PathPrefix", "value": "/a//b"}}]),
            ["spec.rules[0].matches[0].path"],
        ),
        (
            "HTTPRoute",
            route(timeouts={"request": "1s", "backendRequest": "2s"}),
            ["spec.rules[0].timeouts"],
        ),
        ("HTTPRoute", {"parentRefs": [{**PARENT, "sectionName": "a"}, {**PARENT, "sectionName": "b"}]}, []),
        ("TCPRoute", {"parentRefs": [PARENT, PARENT]}, ["spec.parentRefs"]),
        (
            "GRPCRoute",
            {"rules": [{"matches": [{"method": {"type": "Exact"}}]}]},
            ["spec.rules[0].matches[0].method"],
        ),
        ("TLSRoute", {"hostnames": ["192.0.2.1"]}, ["spec.hostnames"]),
        ("BackendTLSPolicy", policy([SERVICE], wellKnownCACertificates="System"), []),
        ("BackendTLSPolicy", policy([SERVICE]), ["spec.validation"]),
        (
            "BackendTLSPolicy",
            policy([SERVICE, SERVICE], wellKnownCACertificates="System"),
            ["spec.targetRefs"],
        ),
        (
            "BackendTLSPolicy",
            policy([SERVICE], wellKnownCACertificates="System", subjectAltNames=[{"type": "URI"}]),
            ["spec.validation.subjectAltNames[0]"],
        ),
    ],
)
def test_gateway_crd_cel_rules_reject_contradictory_specs(kind: str, spec: Any, where: list[str]) -> None:
    assert rejected_field_paths(kind, spec) == where


@pytest.mark.parametrize(
    ("notes", "ours"),
    [
        ({}, True),
        ({"gateway.networking.k8s.io/bundle-version": "v1.5.0"}, True),
        ({"gateway.networking.k8s.io/bundle-version": "v1.10.0"}, False),
        ({"gateway.networking.k8s.io/channel": "experimental"}, False),
        ({"kubectl.kubernetes.io/last-applied-configuration": "{}"}, False),
    ],
)
def test_gateway_crds_overwritten_by_third_party_are_not_managed(notes: dict[str, str], ours: bool) -> None:
    meta = DEFINITIONS["Gateway"]["metadata"]
    changed = {"metadata": {**meta, "annotations": {**meta["annotations"], **notes}}}
    assert crds.is_managed_by_kubeforge(changed) is ours
    assert not crds.is_managed_by_kubeforge({"metadata": {**changed["metadata"], "labels": {}}})


@pytest.mark.parametrize(
    ("description", "is_ours"),
    [pytest.param(None, True, id="release-0.3"), pytest.param("A Gateway.", False, id="third-party")],
)
def test_gateway_crd_with_kubeforge_label_is_managed_only_if_schema_matches(
    description: str | None, is_ours: bool
) -> None:
    schema = {"description": description} if description else {}
    crd = {**DEFINITIONS["Gateway"], "spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}}
    assert crds.is_managed_by_kubeforge(DEFINITIONS["Gateway"])
    assert crds.is_managed_by_kubeforge(crd) is is_ours
