"""API discovery for add-ons: maps kinds to resources and lists the namespaced ones."""

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import url_paths
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest


class UnknownKind(Exception):
    """The API serves no such kind, or not yet."""

    def __init__(self, api_version: str, kind: str) -> None:
        super().__init__(f"the API does not serve {kind} in {api_version}")


class DiscoveryCache:
    """A discovery cache. Call `invalidate` after adding CRDs."""

    def __init__(self, api: rest.Client) -> None:
        self._api = api
        self._resources_by_version: dict[str, dict[str, GroupVersionResource]] = {}

    def invalidate(self) -> None:
        self._resources_by_version.clear()

    async def resource_for(self, obj: Object) -> GroupVersionResource:
        """Return the resource for an object's kind. Raises: UnknownKind."""
        api_version, kind = str(obj["apiVersion"]), str(obj["kind"])
        resources = await self._discover_version(api_version)
        if kind not in resources:
            self._resources_by_version.pop(api_version, None)  # ask again next time
            raise UnknownKind(api_version, kind)
        return resources[kind]

    async def resource_ignoring_case(self, obj: Object) -> GroupVersionResource | None:
        """Return the resource that Helm would use, which also accepts a kind in lowercase."""
        resources = await self._discover_version(str(obj["apiVersion"]))
        matches = (resource for kind, resource in resources.items() if kind.lower() == obj["kind"])
        return resources.get(obj["kind"]) or next(matches, None)

    async def resource_for_group_kind(self, group: str, kind: str) -> GroupVersionResource | None:
        """Return a kind's resource, in the preferred version if possible, or None if it is not served."""
        if not group:
            return (await self._discover_version("v1")).get(kind)
        try:
            api_group = await self._get(url_paths.group(group))
        except api_errors.StatusError as error:
            if api_errors.is_not_found(error) or isinstance(error, url_paths.InvalidPath):
                return None
            raise
        versions = [api_group["preferredVersion"], *api_group["versions"]]
        for version in versions:
            if resource := (await self._discover_version(version["groupVersion"])).get(kind):
                return resource
        return None

    async def namespaced_resources(self) -> list[GroupVersionResource]:
        """Return every listable namespaced resource, in its preferred version."""
        groups = (await self._get("/apis"))["groups"]
        versions = ["v1", *(group["preferredVersion"]["groupVersion"] for group in groups)]
        resources = [
            resource for version in versions for resource in (await self._discover_version(version)).values()
        ]
        return [resource for resource in resources if resource.namespaced]

    async def _discover_version(self, api_version: str) -> dict[str, GroupVersionResource]:
        if api_version not in self._resources_by_version:
            group, _, version = api_version.rpartition("/")
            try:
                resources = (await self._get(url_paths.api_version(api_version))).get("resources") or ()
            except url_paths.InvalidPath:
                return {}
            except api_errors.StatusError as error:
                if error.code not in (404, 503):  # 503: an aggregated API server is unavailable
                    raise
                return {}
            self._resources_by_version[api_version] = {
                resource["kind"]: GroupVersionResource(
                    group, version, resource["name"], resource["kind"], resource["namespaced"]
                )
                for resource in resources
                if "/" not in resource["name"] and "list" in resource["verbs"]
            }
        return self._resources_by_version[api_version]

    async def _get(self, path: str) -> Object:
        response: Object = msgspec.json.decode(await self._api.raw("GET", path))
        return response
