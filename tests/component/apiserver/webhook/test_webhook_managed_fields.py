"""Mutating webhooks' changes have no field manager, and cannot corrupt existing managedFields."""

from tests.component.apiserver.running_server import Answer
from tests.component.apiserver.webhook.conftest import Hooks, config_map


def create(hooks: Hooks) -> Answer:
    path = f"/api/v1/namespaces/{hooks.namespace}/configmaps?fieldManager=maker"
    return hooks.admin.post(path, config_map("a", data={"k": "v"}))


def test_fields_set_by_webhook_have_no_field_manager(hooks: Hooks) -> None:
    hooks.server.set_behavior("/set", patch=[{"op": "add", "path": "/data/hook", "value": "1"}])
    hooks.register("mutating", hooks.webhook_entry("/set"))
    created = create(hooks)
    assert created.json["data"] == {"k": "v", "hook": "1"}
    (entry,) = created.json["metadata"]["managedFields"]
    assert entry["fieldsV1"] == {"f:data": {".": {}, "f:k": {}}}


def test_managed_fields_corrupted_by_webhook_are_restored(hooks: Hooks) -> None:
    path = "/metadata/managedFields/0/operation"
    hooks.server.set_behavior("/spoil", patch=[{"op": "replace", "path": path, "value": "Eat"}])
    hooks.register("mutating", hooks.webhook_entry("/spoil"))
    created = create(hooks)
    assert created.status == 201, created.body
    (entry,) = created.json["metadata"]["managedFields"]
    assert (entry["manager"], entry["operation"]) == ("maker", "Update")
    assert ".metadata.managedFields was in an invalid state after admission" in created.headers["Warning"]
