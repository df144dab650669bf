"""Discovery and OpenAPI match the resource table."""

import json

import pytest

from control_plane.api import scheme
from control_plane.apiserver.endpoints import discovery, openapi
from control_plane.apiserver.registry.catalog import Catalog

CATALOG = Catalog()
DOCUMENTS = openapi.Documents(CATALOG)


def test_aggregated_discovery_lists_every_resource_once() -> None:
    found = set()
    for prefix in ("/api", "/apis"):
        document = json.loads(discovery.aggregated_discovery_document(CATALOG, prefix, "v2")[0])
        for group in document["items"]:
            for version in group["versions"]:
                for resource in version["resources"]:
                    found.add((group["metadata"].get("name", ""), version["version"], resource["resource"]))
    assert found == {(r.group, r.version, r.resource) for r in scheme.RESOURCES}


def test_resource_list_names_kind_of_subresource_from_other_group() -> None:
    document = discovery.api_resource_list(CATALOG, "apps", "v1")
    assert document is not None
    scale = next(row for row in document["resources"] if row["name"] == "deployments/scale")
    assert (scale["group"], scale["version"], scale["kind"]) == ("autoscaling", "v1", "Scale")
    assert discovery.api_resource_list(CATALOG, "apps", "v9") is None
    assert discovery.api_group(CATALOG, "nothing.io") is None


def test_the_preferred_version_of_autoscaling_is_v2() -> None:
    group = discovery.api_group(CATALOG, "autoscaling")
    assert group is not None
    assert group["preferredVersion"]["version"] == "v2"


@pytest.mark.parametrize("path", [f"apis/{g}/{v}" if g else f"api/{v}" for g, v in scheme.GROUP_VERSIONS])
def test_every_openapi_v3_reference_resolves(path: str) -> None:
    data = DOCUMENTS.v3_json(path)
    assert data is not None
    document = json.loads(data)
    references = {part.split('"')[0] for part in data.decode().split("#/components/schemas/")[1:]}
    assert references <= set(document["components"]["schemas"])
    ids = [
        op["operationId"]
        for item in document["paths"].values()
        for m, op in item.items()
        if m != "parameters"
    ]
    assert len(ids) == len(set(ids))


def test_openapi_patch_operation_has_field_validation_parameter() -> None:
    data = DOCUMENTS.v3_json("apis/apps/v1")
    assert data is not None
    operation = json.loads(data)["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"]
    assert operation["x-kubernetes-group-version-kind"] == {
        "group": "apps",
        "version": "v1",
        "kind": "Deployment",
    }
    assert "fieldValidation" in [parameter["name"] for parameter in operation["parameters"]]


def test_every_openapi_v2_reference_resolves() -> None:
    data = DOCUMENTS.v2_json()
    document = json.loads(data)
    references = {part.split('"')[0] for part in data.decode().split("#/definitions/")[1:]}
    assert references <= set(document["definitions"])
    assert b"#/components/" not in data


def _empty_value_paths(value: object, path: tuple[str, ...] = ()) -> list[tuple[str, ...]]:
    """The paths of empty values, except group names and scopes, which may be empty."""
    if isinstance(value, dict):
        paths = [] if value else [path]
        for key, child in value.items():
            paths += _empty_value_paths(child, (*path, key))
        return paths
    if isinstance(value, list):
        paths = [] if value or path[-1] == "BearerToken" else [path]
        for child in value:
            paths += _empty_value_paths(child, path)
        return paths
    return [path] if value == "" and path[-1] not in ("group", "enum") else []


def test_openapi_documents_have_no_empty_values_that_go_clients_drop() -> None:
    """Go clients omit empty values when they serialize a document again."""
    assert _empty_value_paths(json.loads(DOCUMENTS.v2_json())) == []
    for group, version in scheme.GROUP_VERSIONS:
        data = DOCUMENTS.v3_json(f"apis/{group}/{version}" if group else f"api/{version}")
        assert data is not None
        assert _empty_value_paths(json.loads(data)) == []
