"""A controller's view of the pods that it owns."""

from typing import Any, cast

from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.resources import PODS, REPLICA_SETS
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC, Client
from control_plane.controller_manager.ownership import Ownership

KIND = GroupVersionKind("apps", "v1", "ReplicaSet")


class FakeClient:
    """Serves reads of owners and records patches."""

    def __init__(self, owners: Informer | None = None) -> None:
        self.owners = owners
        self.patched: dict[str, Any] = {}

    async def get(self, resource: object, name: str, namespace: str) -> Object:
        assert resource == REPLICA_SETS and self.owners is not None
        stored = self.owners.lister.get(name, namespace)
        assert stored is not None
        return stored

    async def patch(
        self, resource: object, name: str, body: Object, namespace: str, **options: str
    ) -> Object:
        assert (resource, namespace, options) == (PODS, "ns", {"patch_type": STRATEGIC})
        self.patched[name] = body["metadata"]["ownerReferences"]
        return {"metadata": {**body["metadata"], "name": name, "namespace": namespace}}


def owner(name: str = "web", uid: str = "u", app: str = "web", **fields: Any) -> Object:
    return {
        "metadata": {"name": name, "namespace": "ns", "uid": uid, **fields},
        "spec": {"selector": {"matchLabels": {"app": app}}},
    }


def pod(name: str, app: str = "web", by: str = "", kind: str = "ReplicaSet", **fields: Any) -> Object:
    meta: Object = {"name": name, "namespace": "ns", "uid": f"uid-{name}", "labels": {"app": app}, **fields}
    if by:
        meta["ownerReferences"] = [
            {"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": by, "controller": True}
        ]
    return {"metadata": meta}


class World:
    def __init__(self, *owners: Object, pods: tuple[Object, ...] = ()) -> None:
        self.client = FakeClient()
        client = cast(Client, self.client)
        self.owners, self.pods = Informer(client, REPLICA_SETS), Informer(client, PODS)
        self.client.owners = self.owners
        self.ownership = Ownership(client, KIND, self.owners, self.pods)
        for item in owners:
            self.owners.lister.put(item)
        for item in pods:
            self.pods.lister.put(item)
