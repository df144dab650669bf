"""Reads the objects with KubeForge's label in one list for each kind and namespace, instead of one by one."""

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, name_of, namespace_of
from control_plane.client import rest
from kubeforge.objects import manifests


class LabeledObjects:
    """Lists each kind once. A write makes the lists outdated, so they serve only to skip work before it."""

    def __init__(self, api: rest.Client) -> None:
        self._api = api
        self._lists: dict[tuple[str, str, str], dict[str, Object]] = {}

    async def of_kind(self, api_version: str, kind: str, namespace: str) -> dict[str, Object]:
        """Return the objects by name, or none if the kind is not served."""
        if (key := (api_version, kind, namespace)) not in self._lists:
            resource, selector = manifests.RESOURCES[api_version, kind], "=".join(manifests.MANAGED_BY_LABEL)
            try:
                items = (await self._api.list(resource, namespace, label_selector=selector)).items
            except api_errors.StatusError as error:
                if not api_errors.is_not_found(error):
                    raise
                items = []
            self._lists[key] = {
                name_of(item): {**item, "apiVersion": api_version, "kind": kind} for item in items
            }
        return self._lists[key]

    async def find(self, obj: Object) -> Object | None:
        """Return the cluster's object with the kind and name of `obj`, if it has the label."""
        return (await self.of_kind(obj["apiVersion"], obj["kind"], namespace_of(obj))).get(name_of(obj))
