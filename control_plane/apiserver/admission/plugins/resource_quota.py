"""The ResourceQuota plugin, which reserves usage in a quota's status before an object is stored.

It runs last, so that nothing is reserved for an object that another plugin rejects.

Source: k8s.io/apiserver/pkg/admission/plugin/resourcequota (controller.go),
kubernetes/pkg/quota/v1/evaluator/core.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from control_plane.api import quantity
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.admission.quota import status, usage
from control_plane.apiserver.admission.quota.scopes import matches_scopes, scope_matches, scopes_of
from control_plane.apiserver.storage.interface import NotFound, Store
from control_plane.component_base import configfile

#: Resources whose usage can change in an update.
_CHARGED_ON_UPDATE = frozenset(("pods", "services", "persistentvolumeclaims"))
_MUST_SPECIFY = frozenset(
    f"{prefix}{name}" for prefix in ("", "requests.", "limits.") for name in ("cpu", "memory")
)
#: etcd accepts 128 comparisons in a transaction. Further quotas of one object are reserved without a fence.
_MAX_GUARDS = 100
API_VERSIONS: Final = (
    "apiserver.config.k8s.io/v1",
    "resourcequota.admission.k8s.io/v1beta1",
    "resourcequota.admission.k8s.io/v1alpha1",
)


class ScopeRequirement(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A scope selector requirement in the plugin's configuration."""

    scope_name: str
    operator: str
    values: tuple[str, ...] = ()

    @property
    def scope_selector(self) -> Mapping[str, object]:
        return {"scopeName": self.scope_name, "operator": self.operator, "values": self.values}

    def __str__(self) -> str:
        """Formats the requirement as Go does."""
        return f"{{{self.scope_name} {self.operator} [{' '.join(self.values)}]}}"


class LimitedResource(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A resource that can only be used where a quota covers it.

    ``match_contains`` holds substrings of quota names, such as
    ``.storageclass.storage.k8s.io/requests.storage``.
    """

    resource: str
    api_group: str = ""
    match_contains: tuple[str, ...] = ()
    match_scopes: tuple[ScopeRequirement, ...] = ()


class _ConfigurationFile(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    limited_resources: tuple[LimitedResource, ...] = ()


def read_configuration(document: Object | None) -> tuple[LimitedResource, ...]:
    """Decodes and validates the plugin's configuration.

    Raises: UsageError, ValueError for an invalid configuration.
    """
    if document is None:
        return ()
    kinds = ("ResourceQuotaConfiguration", "Configuration")
    if document.get("apiVersion") not in API_VERSIONS or document.get("kind") not in kinds:
        actual_type = f"{document.get('apiVersion')}, {document.get('kind')}"
        raise ValueError(f"ResourceQuota: expected {API_VERSIONS[0]}, {kinds[0]}, found {actual_type}")
    body = {key: value for key, value in document.items() if key not in ("apiVersion", "kind", "metadata")}
    limited_resources = configfile.decode(body, _ConfigurationFile, "ResourceQuota").limited_resources
    for index, item in enumerate(limited_resources):
        if not item.resource:
            raise ValueError(f"ResourceQuota: limitedResources[{index}].resource: Required value")
    return limited_resources


class ResourceQuota(plugin.Plugin):
    """Rejects requests that would exceed a quota, and records the usage of the others."""

    name = "ResourceQuota"

    def __init__(self, cache: objects.Objects, configuration: Object | None = None) -> None:
        """Reads the configured limited resources.

        Raises: UsageError, ValueError for an invalid configuration.
        """
        self._object_cache = cache
        self._limited_resources = read_configuration(configuration)

    def is_validating(self, target: plugin.Target, operation: Operation) -> bool:
        if target == ("", "pods", "resize"):
            return operation == "UPDATE"
        if target.subresource:
            return False
        if operation == "CREATE":
            return True
        return operation == "UPDATE" and not target.group and target.resource in _CHARGED_ON_UPDATE

    async def validate(self, attributes: AdmissionAttributes) -> None:
        namespace, obj = attributes.namespace, attributes.object
        group, resource = attributes.group, attributes.resource
        if not namespace or obj is None or (group, resource) == ("", "namespaces"):
            return
        if attributes.context.reassigns_addresses:
            return  # The installer's temporary alias of a Service must not depend on a tenant's quota.
        await self._object_cache.confirm_if_empty(status.PREFIX, namespace)
        store = self._object_cache.store
        names_needed, scopes_needed = self._limited_names_and_scopes(attributes, obj)
        matching_quotas = []
        for entry in store.scan(status.PREFIX, namespace):
            quota = self._object_cache.peek(status.PREFIX, namespace, entry.name)
            if quota is None:
                continue
            for scope in scopes_of(quota):
                if scopes_needed and scope_matches(scope, group, resource, obj):
                    scopes_needed = [item for item in scopes_needed if item.scope_name != scope["scopeName"]]
            if not matches_scopes(quota, group, resource, obj):
                continue
            names = usage.limited_resource_names(quota, group, resource)
            if names:
                matching_quotas.append((entry, quota, names))
                names_needed -= names
        if names_needed:
            names_text = ",".join(sorted(names_needed))
            raise plugin.forbidden_error(attributes, f"insufficient quota to consume: {names_text}")
        if scopes_needed:
            names_text = " ".join(map(str, scopes_needed))
            raise plugin.unknown_error(f"insufficient quota to match these scopes: [{names_text}]")
        reservations = []
        for entry, quota, names in matching_quotas:
            old_obj = self._old_object_if_counted(attributes, quota)
            if (group, resource) == ("", "pods") and (old_obj is None or attributes.subresource):
                missing_resources = await offloading.run(_describe_missing_resources, obj, names)
                if missing_resources:
                    raise plugin.forbidden_error(
                        attributes, f"failed quota: {entry.name}: must specify {missing_resources}"
                    )
            if resource == "pods":  # Other kinds read the store, which a worker must not do.
                delta = await offloading.run(_usage_increase, group, resource, obj, old_obj, store)
            else:
                delta = _usage_increase(group, resource, obj, old_obj, store)
            delta = {name: amount for name, amount in delta.items() if name in names}
            if delta:
                reservations.append((quota, delta))
        if len(reservations) > 1 and not attributes.dry_run:
            # Check all quotas first, so that one that is exceeded leaves no reservation in the others.
            for quota, delta in reservations:
                await self._reserve_usage(attributes, quota, delta, dry_run=True)
        for quota, delta in reservations:
            await self._reserve_usage(attributes, quota, delta, dry_run=attributes.dry_run)

    def _limited_names_and_scopes(
        self, attributes: AdmissionAttributes, obj: Object
    ) -> tuple[set[str], list[ScopeRequirement]]:
        """Returns the limited resource names and scopes that the object uses, which need a quota."""
        group, resource = attributes.group, attributes.resource
        if not self._limited_resources:
            return set(), []
        usage_delta = _usage_increase(group, resource, obj, attributes.old_object, self._object_cache.store)
        if not usage_delta:
            return set(), []
        names = {
            name
            for item in self._limited_resources
            if (item.api_group, item.resource) == (group, resource)
            for name in usage_delta
            if any(substring in name for substring in item.match_contains)
        }
        scopes = [
            scope
            for item in self._limited_resources
            for scope in item.match_scopes
            if scope_matches(scope.scope_selector, group, resource, obj)
        ]
        return names, scopes

    def _old_object_if_counted(self, attributes: AdmissionAttributes, quota: Object) -> Object | None:
        """Returns the old object if this quota already counts it, otherwise None."""
        old_obj = attributes.old_object if attributes.operation == "UPDATE" else None
        if old_obj is None or not matches_scopes(quota, attributes.group, attributes.resource, old_obj):
            return None
        return old_obj

    async def _reserve_usage(
        self, attributes: AdmissionAttributes, quota: Object, delta: usage.Usage, *, dry_run: bool
    ) -> None:
        namespace, name = attributes.namespace, quota["metadata"]["name"]
        store = self._object_cache.store

        async def add_reservation(current_quota: Object | None, revision: int) -> Object:
            assert current_quota is not None
            hard_limits = (current_quota.get("spec") or {}).get("hard") or {}
            quota_usage = status.fill_missing_usage(current_quota, store)
            new_usage = {
                key: quantity.add(quota_usage[key], amount)
                for key, amount in delta.items()
                if key in quota_usage
            }
            exceeded_resources = {
                resource
                for resource, amount in new_usage.items()
                if quantity.parse(amount) > quantity.parse(hard_limits[resource])
            }
            if exceeded_resources:
                raise plugin.forbidden_error(
                    attributes,
                    f"exceeded quota: {name}, requested: {_format_amounts(delta, exceeded_resources)}, "
                    f"used: {_format_amounts(quota_usage, exceeded_resources)}, "
                    f"limited: {_format_amounts(hard_limits, exceeded_resources)}",
                )
            return {
                **current_quota,
                "status": {"hard": dict(hard_limits), "used": {**quota_usage, **new_usage}},
            }

        if dry_run:
            current_quota = self._object_cache.peek(status.PREFIX, namespace, name)
            if current_quota is not None:
                await add_reservation(current_quota, 0)
            return
        try:
            reserved_quota = await store.update(status.PREFIX, namespace, name, add_reservation)
        except NotFound:
            # The quota was deleted concurrently.
            return
        if len(attributes.context.guards) < _MAX_GUARDS:
            attributes.context.guards.append((status.fence_key(namespace, name), reserved_quota.revision))


def _usage_increase(group: str, resource: str, obj: Object, old: Object | None, store: Store) -> usage.Usage:
    """Returns the usage that increases compared with the old object."""
    new_usage = usage.object_usage(group, resource, obj, store=store)
    if old is not None:
        new_usage = usage.subtract(new_usage, usage.object_usage(group, resource, old, store=store))
    return {name: amount for name, amount in new_usage.items() if quantity.parse(amount) > 0}


def _format_amounts(amounts: Mapping[str, str], names: set[str]) -> str:
    return ",".join(f"{name}={amounts[name]}" for name in sorted(names))


def _describe_missing_resources(pod: Object, names: set[str]) -> str:
    """Describes the containers that omit a resource which the quota limits."""
    spec = pod.get("spec") or {}
    pod_level = spec.get("resources") or {}
    if pod_level.get("requests") or pod_level.get("limits"):
        return ""
    containers_by_resource: dict[str, list[str]] = {}
    for name in sorted(names & _MUST_SPECIFY):
        field, dot, resource = name.partition(".")
        if not dot:
            field, resource = "requests", name
        for container in (*(spec.get("containers") or ()), *(spec.get("initContainers") or ())):
            if resource not in ((container.get("resources") or {}).get(field) or {}):
                containers_by_resource.setdefault(name, []).append(str(container.get("name")))
    return "; ".join(
        f"{name} for: {','.join(sorted(containers))}"
        for name, containers in sorted(containers_by_resource.items())
    )
