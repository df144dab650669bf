"""Compares our Gateway API CRDs with upstream's standard channel. Needs Go, but no cluster."""

import copy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge.objects.gateway_api import crds
from tests.gateway_api.rule_comparison import RULES, Schema, disagreement, rule_text

OUR_CRDS = {crd["spec"]["names"]["kind"]: crd for crd in crds.build_crds()}
NOT_INSTALLED = {"UDPRoute"}
"""The gateway does not serve UDP, so these objects would be accepted and then ignored."""


@pytest.fixture(scope="module")
def upstream_crds(upstream_crd_directory: Path) -> dict[str, Any]:
    return {
        document["spec"]["names"]["kind"]: document
        for path in (upstream_crd_directory / "standard").glob("*.yaml")
        for document in yaml.load_all(path.read_text(), yaml.CSafeLoader)
        if document["kind"] == "CustomResourceDefinition"
    }


def normalize_schema(schema: Schema) -> Schema:
    """Return a schema without its descriptions, its CEL rules, and the differences that have no effect."""
    result = {key: value for key, value in schema.items() if key not in ("description", RULES)}
    if result.get("minLength") == 0:
        del result["minLength"]
    for key in result.keys() & {"required", "enum"}:
        result[key] = sorted(result[key])
    for key in result.keys() & {"items", "additionalProperties"}:
        result[key] = normalize_schema(result[key])
    if "properties" in result:
        result["properties"] = {name: normalize_schema(field) for name, field in result["properties"].items()}
    return result


def served_schemas(crd: dict[str, Any]) -> dict[str, Schema]:
    versions = crd["spec"]["versions"]
    return {
        version["name"]: version["schema"]["openAPIV3Schema"] for version in versions if version["served"]
    }


def comparable_spec(crd: dict[str, Any]) -> dict[str, Any]:
    versions = {
        version["name"]: {
            "subresources": {},
            **version,
            "schema": normalize_schema(version["schema"]["openAPIV3Schema"]),
        }
        for version in crd["spec"]["versions"]
        if version["served"]
    }
    return {**crd["spec"], "versions": versions}


def schemas_with_rules(ours: Schema, upstream: Schema, path: str) -> Iterator[tuple[str, Schema, Schema]]:
    if RULES in ours or RULES in upstream:
        yield path, ours, upstream
    for key in upstream.keys() & {"items", "additionalProperties"}:
        yield from schemas_with_rules(ours[key], upstream[key], f"{path}[*]")
    for name, field in upstream.get("properties", {}).items():
        yield from schemas_with_rules(ours["properties"][name], field, f"{path}.{name}")


def test_gateway_crds_cover_the_standard_channel(upstream_crds: dict[str, Any]) -> None:
    assert upstream_crds.keys() == OUR_CRDS.keys() | NOT_INSTALLED


@pytest.mark.parametrize("kind", OUR_CRDS)
def test_gateway_crd_has_upstreams_fields_limits_and_defaults(
    kind: str, upstream_crds: dict[str, Any]
) -> None:
    ours, upstream = OUR_CRDS[kind], upstream_crds[kind]
    assert comparable_spec(ours) == comparable_spec(upstream)
    assert ours["metadata"]["annotations"] == upstream["metadata"]["annotations"]
    assert upstream["metadata"].get("labels", {}).items() <= ours["metadata"]["labels"].items()


def test_gateway_crd_validation_rules_accept_what_upstreams_accept(upstream_crds: dict[str, Any]) -> None:
    # Most rules occur in several versions and fields. Each pair is compared once.
    pairs = {
        (rule_text(ours), rule_text(upstream)): (path, ours, upstream)
        for kind, crd in OUR_CRDS.items()
        for version, schema in served_schemas(crd).items()
        for path, ours, upstream in schemas_with_rules(
            schema, served_schemas(upstream_crds[kind])[version], f"{kind}/{version}"
        )
    }
    results = {path: disagreement(ours, upstream) for path, ours, upstream in pairs.values()}
    problems = [f"{path}: {problem}" for path, problem in results.items() if problem]
    assert results
    assert not problems, "\n".join(problems)


def test_gateway_cel_rule_comparison_detects_stricter_rule(upstream_crds: dict[str, Any]) -> None:
    spec = served_schemas(upstream_crds["HTTPRoute"])["v1"]["properties"]["spec"]
    upstream = spec["properties"]["rules"]["items"]
    stricter = copy.deepcopy(upstream)
    for rule in stricter[RULES]:
        rule["rule"] = rule["rule"].replace("backendRefs.exists_one(", "backendRefs.exists(")
    assert disagreement(stricter, upstream).startswith("only upstream accepts")
