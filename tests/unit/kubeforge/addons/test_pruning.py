"""Pruning deletes a namespace or CRD only when it is known to hold nothing of the users'."""

import json

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.resources import CONFIG_MAPS, NAMESPACES, GroupVersionResource
from kubeforge.addons import kinds, objects, pruning
from tests.unit.control_plane.client.fake_server import FakeServer
from tests.unit.control_plane.controller_manager.world import World

CRDS = GroupVersionResource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", False
)
WIDGETS = GroupVersionResource("example.org", "v1", "widgets", "Widget", True)
NAMESPACE = objects.Key(*objects.NAMESPACE, "", "shop")
CRD = objects.Key(*objects.CRD, "", "widgets.example.org")


class Server(FakeServer):
    """A cluster in which an add-on has created a namespace and a CRD."""

    def __init__(self):
        super().__init__()
        self.store(NAMESPACES, objects.with_addon_label({"metadata": {"name": NAMESPACE.name}}, "shop"))
        spec = {"group": WIDGETS.group, "names": {"kind": WIDGETS.kind}}
        self.store(CRDS, objects.with_addon_label({"metadata": {"name": CRD.name}, "spec": spec}, "shop"))

    async def raw(self, method, path):
        """Serve discovery."""
        documents = {"/apis": {"groups": []}, "/api/v1": {"resources": []}}
        for resource in (NAMESPACES, CONFIG_MAPS, CRDS, WIDGETS):
            entry = {"name": resource.resource, "kind": resource.kind, "namespaced": resource.namespaced}
            entry["verbs"] = ["list"]
            if not resource.group:
                documents["/api/v1"]["resources"].append(entry)
                continue
            group = {"preferredVersion": {"groupVersion": resource.api_version}, "versions": []}
            documents["/apis"]["groups"].append(group)
            documents[f"/apis/{resource.group}"] = group
            documents[f"/apis/{resource.api_version}"] = {"resources": [entry]}
        return json.dumps(documents[path]).encode()

    def fail_lists(self, code):
        def fail(verb):
            if verb == "list":
                raise StatusError(code, "", "the list failed")

        self.fail = fail


async def reason_to_keep(server, key):
    (removal,) = await pruning.plan_removals(server, kinds.DiscoveryCache(server), [key])
    return removal.why


@pytest.mark.parametrize("key", [NAMESPACE, CRD], ids=str)
async def test_addon_pruning_keeps_namespace_or_crd_containing_user_objects(key):
    server = Server()
    assert await reason_to_keep(server, key) == ""
    for number in range(5):
        server.store(WIDGETS, {"metadata": {"name": f"w{number}", "namespace": "shop"}})
    assert (await reason_to_keep(server, key)).endswith("Widget shop/w2 and 2 more")


@pytest.mark.parametrize("key", [NAMESPACE, CRD], ids=str)
@pytest.mark.parametrize("code", [500, 503])
async def test_pruning_does_not_treat_a_failed_list_as_an_empty_one(key, code):
    server = Server()
    server.store(WIDGETS, {"metadata": {"name": "precious", "namespace": "shop"}})
    server.fail_lists(code)
    with pytest.raises(StatusError, match="the list failed"):
        await reason_to_keep(server, key)


@pytest.mark.parametrize("code", [404, 405])
async def test_pruning_ignores_resources_that_are_not_served_or_not_listable(code):
    server = Server()
    server.fail_lists(code)
    assert await reason_to_keep(server, NAMESPACE) == ""


async def test_pruning_keeps_an_object_that_was_recreated_without_the_label():
    server = Server()
    server.store(NAMESPACES, {"metadata": {"name": NAMESPACE.name}})
    assert await reason_to_keep(server, NAMESPACE) == "somebody else recreated it"


DELETING = {"deletionTimestamp": "2026-01-01T00:00:00Z"}


def owned_by(api_version, kind, name):
    return {"ownerReferences": [{"apiVersion": api_version, "kind": kind, "name": name, "uid": "1"}]}


@pytest.mark.parametrize(
    ("metadata", "fields", "is_kept"),
    [
        ({}, {}, True),
        ({"name": "kube-root-ca.crt"}, {}, False),
        ({"name": "pruned-too"}, {}, False),
        (DELETING, {}, False),
        (owned_by("v1", "ConfigMap", "pruned-too"), {}, False),
        (owned_by("v1", "ConfigMap", "gone"), {}, False),
        (owned_by("v1", "Unknown", "owner"), {}, True),
        ({"annotations": {"helm.sh/hook": "test"}}, {}, False),
        ({}, {"type": "helm.sh/release.v1"}, False),
    ],
)
async def test_only_users_objects_keep_a_namespace(metadata, fields, is_kept):
    server = Server()
    server.store(CONFIG_MAPS, {"metadata": {"name": "a", "namespace": "shop", **metadata}, **fields})
    also_deleted = [objects.Key("", "ConfigMap", "shop", "pruned-too")]
    (removal,) = await pruning.plan_removals(server, kinds.DiscoveryCache(server), [NAMESPACE], also_deleted)
    assert removal.why == "it contains objects that do not belong to this add-on: ConfigMap shop/a" * is_kept


async def test_pruning_skips_objects_that_are_gone_and_goes_on_with_the_others():
    server = Server()
    server.store(WIDGETS, {"metadata": {"name": "terminating", "namespace": "shop", **DELETING}})
    server.store(WIDGETS, {"metadata": {"name": "recreated", "namespace": "web"}})
    keys = [
        NAMESPACE,
        objects.Key("", "NotServed", "shop", "a"),
        *(objects.Key(WIDGETS.group, "Widget", "shop", name) for name in ("gone", "terminating")),
        recreated := objects.Key(WIDGETS.group, "Widget", "web", "recreated"),
    ]
    removals = await pruning.plan_removals(server, kinds.DiscoveryCache(server), keys)
    assert [removal.key for removal in removals] == [recreated, NAMESPACE]


async def test_custom_resources_are_gone_before_anything_else_is_deleted(monkeypatch):
    monkeypatch.setattr(pruning, "_POLL_SECONDS", 0)
    server, steps = World(), []
    widget = objects.Key(WIDGETS.group, "Widget", "shop", "w")
    server.store(WIDGETS, {"metadata": {"name": "w", "namespace": "shop", "finalizers": ["operator"]}})
    server.store(NAMESPACES, {"metadata": {"name": "shop"}})

    def report(step):
        steps.append(step)
        if step.startswith("waiting"):
            server.remove(WIDGETS, "w", "shop")

    removals = [
        pruning.Removal(CRD, CRDS),
        pruning.Removal(NAMESPACE, NAMESPACES, "it is kept"),
        pruning.Removal(widget, WIDGETS),
    ]
    changes = await pruning.remove(server, removals, report)
    assert steps == [f"delete {widget}", f"waiting until {widget} is gone", f"delete {CRD}"]
    assert ([change.key for change in changes], server.names(NAMESPACES)) == ([CRD, widget], ["shop"])
