"""Every stored kind can be applied, and applying it again changes nothing."""

import copy
import json
from typing import Any

import pytest

from control_plane.api import scheme
from tests.component.apiserver.apply_kinds import APPLY, KINDS, STATED
from tests.component.apiserver.running_server import RunningServer
from tests.unit.control_plane.apiserver.registry.good_objects import GOOD


def without_controller_fields(obj: dict[str, Any]) -> dict[str, Any]:
    """The object without the fields that the server's own controllers write concurrently."""
    metadata = {name: value for name, value in obj["metadata"].items() if name != "resourceVersion"}
    metadata["managedFields"] = [entry for entry in metadata["managedFields"] if "subresource" not in entry]
    return {**{name: value for name, value in obj.items() if name != "status"}, "metadata": metadata}


@pytest.mark.parametrize("resource", KINDS, ids=[f"{r.resource}.{r.version}.{r.group}" for r in KINDS])
def test_every_kind_can_be_applied_and_reapply_is_no_op(
    apiserver: RunningServer, namespace: str, resource: scheme.Resource
) -> None:
    admin = apiserver.admin
    body: dict[str, Any] = copy.deepcopy(
        {**GOOD[resource.group_resource], **STATED.get(resource.resource, {})}
    )
    body |= {"apiVersion": resource.api_version, "kind": resource.kind}
    body["metadata"] = {"name": "x", "labels": {"a": "b"}, **body.get("metadata", {})}
    if resource.resource == "events":
        body["involvedObject"]["namespace"] = namespace
    name = body["metadata"]["name"]
    prefix = f"/apis/{resource.group}" if resource.group else "/api"
    path = f"{prefix}/{resource.version}/"
    if resource.namespaced:
        path += f"namespaces/{namespace}/"
    path += f"{resource.resource}/{name}?fieldManager=applier"
    try:
        created = admin.request("PATCH", path, json.dumps(body).encode(), APPLY)
        assert created.status == 201, created.body
        reapplied = admin.request("PATCH", path, json.dumps(body).encode(), APPLY)
        assert (reapplied.status, without_controller_fields(reapplied.json)) == (
            200,
            without_controller_fields(created.json),
        )
        labelled = admin.merge_patch(
            path.replace("applier", "other"), {"metadata": {"labels": {"q": "r"}}}
        ).json
        entries = {e["manager"]: e["fieldsV1"] for e in labelled["metadata"]["managedFields"]}
        assert entries["other"]["f:metadata"]["f:labels"]["f:q"] == {}
        third = admin.request("PATCH", path, json.dumps(body).encode(), APPLY)
        assert without_controller_fields(third.json) == without_controller_fields(labelled)
    finally:
        # Webhooks and policies would have their say in other tests.
        admin.request("DELETE", path.partition("?")[0])
