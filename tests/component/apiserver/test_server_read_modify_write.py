"""Writing back an object that was read changes nothing, whatever zero or empty values it has."""

import copy
import json
import random
from collections.abc import Callable
from typing import Any

import pytest

from control_plane.api import codec, meta, schema, scheme
from control_plane.apiserver.apiextensions import empty_keywords
from tests.component.apiserver.apply_kinds import APPLY, KINDS, STATED
from tests.component.apiserver.running_server import Client, RunningServer
from tests.unit.control_plane.apiserver.registry.good_objects import GOOD

JSON = {"Content-Type": "application/json"}
MERGE = {"Content-Type": "application/merge-patch+json"}
_ZEROS: dict[str, Any] = {"list": [], "map": {}, "string": "", "int32": 0, "int64": 0, "bool": False}
_LIKELY = 0.3
#: Admission or the moment of the write adds to these what their own file does not say.
_COMPLETED = ("pods", "nodes", "devicetaintrules")
#: Clients do not name these in vain: an empty one is a wish.
_SYSTEM = frozenset(("managedFields", "resourceVersion", "uid", "name", "namespace", "generateName"))
#: Upstream rejects these in a CRD's schema even if they are empty.
_REJECTED = frozenset(("dependencies", *empty_keywords._ROOT_KEYWORDS))


def add_zero_values(value: Any, type_: schema.Type, rng: random.Random) -> Any:
    """Adds zero values to omitempty fields, which gives an object that is equal to a Go client."""
    if type_.form in ("list", "map") and type_.element is not None and value:
        if type_.form == "list":
            return [add_zero_values(item, type_.element, rng) for item in value]
        return {key: add_zero_values(item, type_.element, rng) for key, item in value.items()}
    if type_.form != "object" or not isinstance(value, dict):
        return value
    result = {}
    for name, field in schema.fields_of_definition(type_.definition).items():
        if name in value:
            result[name] = add_zero_values(value[name], field.type, rng)
        elif _can_add_zero_value(field) and rng.random() < _LIKELY:
            result[name] = copy.deepcopy(_ZEROS[field.type.form])
    return result


def _can_add_zero_value(field: schema.Field) -> bool:
    if field.name in _SYSTEM or field.name in _REJECTED or field.name in ("apiVersion", "kind"):
        return False
    return field.omitted and not field.keeps_zero and field.type.form in _ZEROS


def version_and_generation(obj: dict[str, Any]) -> tuple[Any, Any]:
    return obj["metadata"]["resourceVersion"], obj["metadata"].get("generation")


def read_and_write_back(
    client: Client, path: str, method: str, headers: dict[str, str], change: Callable[[Any], Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns the object read and the response to writing it back. Retries if a controller is faster."""
    for _ in range(20):
        fetched = client.get(path).json
        response = client.request(method, path, json.dumps(change(fetched)).encode(), headers)
        if response.status != 409:
            break
    assert response.status == 200, response.body
    return fetched, response.json


@pytest.mark.parametrize("resource", KINDS, ids=[f"{r.resource}.{r.version}.{r.group}" for r in KINDS])
def test_read_and_write_back_is_no_op_for_every_kind(
    apiserver: RunningServer, namespace: str, resource: scheme.Resource
) -> None:
    rng = random.Random(f"{resource.group_resource}/{resource.version}")
    kind = meta.GroupVersionKind(resource.group, resource.version, resource.kind)
    type_definition = schema.definition_of(kind)
    assert type_definition is not None
    type_ = schema.type_of(type_definition)
    sample: dict[str, Any] = copy.deepcopy(
        {**GOOD[resource.group_resource], **STATED.get(resource.resource, {})}
    )
    sample |= {"apiVersion": resource.api_version, "kind": resource.kind}
    sample["metadata"] = {"name": "rmw", "labels": {"a": "b"}, **sample.get("metadata", {})}
    if resource.resource == "events":
        sample["involvedObject"]["namespace"] = namespace
    admin = apiserver.admin
    prefix = f"/apis/{resource.group}" if resource.group else "/api"
    base_path = f"{prefix}/{resource.version}/"
    if resource.namespaced:
        base_path += f"namespaces/{namespace}/"
    base_path += resource.resource
    path = f"{base_path}/{sample['metadata']['name']}"
    try:
        created = admin.post(base_path, add_zero_values(sample, type_, rng))
        assert created.status == 201, created.body
        for method, headers in (("PUT", JSON), ("PATCH", MERGE)):
            for change in (lambda obj: obj, lambda obj: add_zero_values(obj, type_, rng)):
                fetched, written = read_and_write_back(admin, path, method, headers, change)
                assert codec.check(fetched, kind).obj == fetched, "stored as the type writes it"
                assert version_and_generation(written) == version_and_generation(fetched)
        is_complete = resource.resource not in _COMPLETED
        config = json.dumps(add_zero_values(sample, type_, rng) if is_complete else sample).encode()
        responses = [admin.request("PATCH", f"{path}?fieldManager=rmw&force=true", config, APPLY)]
        if is_complete:
            current = admin.get(path).json["metadata"]["resourceVersion"]
            replacement = {**sample, "metadata": {**sample["metadata"], "resourceVersion": current}}
            responses.append(admin.request("PUT", path, replacement))
        for response in responses:
            assert response.status == 200, response.body
            assert response.json["metadata"].get("generation") == fetched["metadata"].get("generation")
            assert response.json.get("spec") == fetched.get("spec")
    finally:
        # Webhooks and policies would have their say in other tests.
        admin.request("DELETE", path)


def test_builtin_objects_are_stored_in_canonical_form(apiserver: RunningServer) -> None:
    """Covers roles, priority levels, the `kubernetes` Service and similar objects."""
    admin, checked = apiserver.admin, 0
    mismatches = []
    for resource in scheme.RESOURCES:
        if not resource.is_stored:
            continue
        kind = meta.GroupVersionKind(resource.group, resource.version, resource.kind)
        prefix = f"/apis/{resource.group}" if resource.group else "/api"
        for item in admin.get(f"{prefix}/{resource.version}/{resource.resource}").json["items"] or ():
            obj = {"kind": resource.kind, "apiVersion": resource.api_version, **item}
            checked += 1
            if codec.check(obj, kind).obj != obj:
                mismatches.append((resource.group_resource, obj["metadata"]["name"]))
    assert mismatches == []
    assert checked > 100
