"""API discovery for add-ons: maps kinds to resources and lists the namespaced ones."""

from __future__ import annotations

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest


class UnknownKind(Exception):
    """The API serves no such kind, or not yet."""

    def __init__(self, api_version: str, kind: str) -> None:
        super().__init__(f"the API does not serve {kind} in {api_version}")


class Kinds:
    """A discovery cache. Call `forget` after adding CRDs."""

    def __init__(self, api: rest.Client) -> None:
        self._api = api
        self._served: dict[str, dict[str, GroupVersionResource]] = {}

    def forget(self) -> None:
        self._served.clear()

    async def of(self, obj: Object) -> GroupVersionResource:
        """Return the resource for an object's kind. Raises: UnknownKind."""
        api_version, kind = str(obj["apiVersion"]), str(obj["kind"])
        served = await self._version(api_version)
        if kind not in served:
            self._served.pop(api_version, None)  # ask again next time
            raise UnknownKind(api_version, kind)
        return served[kind]

    async def of_group(self, group: str, kind: str) -> GroupVersionResource | None:
        """Return a kind's resource, in the preferred version if possible, or None if it is not served."""
        if not group:
            return (await self._version("v1")).get(kind)
        try:
            told = await self._get(f"/apis/{group}")
        except api_errors.StatusError as error:
            if api_errors.is_not_found(error):
                return None
            raise
        versions = [told["preferredVersion"], *told["versions"]]
        for version in versions:
            if found := (await self._version(version["groupVersion"])).get(kind):
                return found
        return None

    async def namespaced(self) -> list[GroupVersionResource]:
        """Return every listable namespaced resource, in its preferred version."""
        groups = (await self._get("/apis"))["groups"]
        versions = ["v1", *(group["preferredVersion"]["groupVersion"] for group in groups)]
        found = [one for version in versions for one in (await self._version(version)).values()]
        return [one for one in found if one.namespaced]

    async def _version(self, api_version: str) -> dict[str, GroupVersionResource]:
        if api_version not in self._served:
            group, _, version = api_version.rpartition("/")
            prefix = f"/apis/{api_version}" if group else f"/api/{version}"
            try:
                resources = (await self._get(prefix)).get("resources") or ()
            except api_errors.StatusError as error:
                if error.code not in (404, 503):  # 503: an aggregated API server is unavailable
                    raise
                return {}
            self._served[api_version] = {
                one["kind"]: GroupVersionResource(group, version, one["name"], one["kind"], one["namespaced"])
                for one in resources
                if "/" not in one["name"] and "list" in one["verbs"]
            }
        return self._served[api_version]

    async def _get(self, path: str) -> Object:
        found: Object = msgspec.json.decode(await self._api.raw("GET", path))
        return found
