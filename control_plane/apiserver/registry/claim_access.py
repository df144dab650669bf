"""Fine-grained authorization for ResourceClaims.

Admin access requires a labeled namespace, changing the allocation requires the binding permission, and a
device's status requires the permission for its driver.

Source: kubernetes/kubernetes pkg/registry/resource (resourceclaim/strategy.go, authorization.go), KEP-5018,
KEP-4817.
"""

from typing import Any, Final

import msgspec

from control_plane.api import errors, meta, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.authorization.interface import (
    AuthorizationAttributes,
    Authorizer,
    forbidden_error,
)
from control_plane.apiserver.registry.generic import Finish
from control_plane.apiserver.request import RequestContext, UserInfo
from control_plane.apiserver.storage.interface import Store

GROUP: Final = "resource.k8s.io"
_ADMIN_LABEL: Final = "resource.kubernetes.io/admin-access"
_NODE_NAME: Final = "authentication.kubernetes.io/node-name"
_SERVICE_ACCOUNT_PREFIX: Final = "system:serviceaccount:"


async def _noop_finish(was_stored: bool) -> None:
    """Does nothing, because these checks allocate nothing."""


class AdminAccess:
    """Restricts claims and templates with admin access to labeled namespaces."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def begin_create(self, context: RequestContext, obj: Object) -> Finish:
        """Checks the namespace if the object requests admin access.

        Raises: StatusError 422.
        """
        spec = obj.get("spec") or {}
        requests = ((spec.get("spec") or spec).get("devices") or {}).get("requests") or ()
        for index, request in enumerate(requests):
            if (request.get("exactly") or {}).get("adminAccess"):
                path = f"spec.devices.requests[{index}].adminAccess"
                _raise_if_invalid(
                    obj, await self.validate_namespace_label(obj["metadata"].get("namespace") or "", path)
                )
                break
        return _noop_finish

    async def begin_update(self, context: RequestContext, new: Object, old: Object) -> Finish:
        """Checks nothing, because the spec is immutable."""
        return _noop_finish

    async def after_delete(self, obj: Object) -> None:
        """There is nothing to release."""

    async def validate_namespace_label(self, namespace: str, path: str) -> list[FieldError]:
        entry = await self._store.get("namespaces", "", namespace)
        labels = {} if entry is None else meta.labels_of(entry.decode())
        if labels.get(_ADMIN_LABEL) == "true":
            return []
        label_text = f"`{_ADMIN_LABEL}: true`"
        text = f"admin access to devices requires the {label_text} label on the containing namespace"
        return [errors.field_forbidden(path, text)]


class StatusAccess:
    """Authorizes updates of ``resourceclaims/status`` field by field."""

    def __init__(self, store: Store, authorizer: Authorizer) -> None:
        self._admin_access = AdminAccess(store)
        self._authorizer = authorizer

    async def begin_create(self, context: RequestContext, obj: Object) -> Finish:
        """A status is never created."""
        return _noop_finish

    async def begin_update(self, context: RequestContext, new: Object, old: Object) -> Finish:
        """Checks the permission for each changed part of the status.

        Raises: StatusError 422.
        """
        status, old_status = new.get("status") or {}, old.get("status") or {}
        field_errors: list[FieldError] = []
        if (
            _admin_access_result_index(old_status) is None
            and (index := _admin_access_result_index(status)) is not None
        ):
            path = f"status.allocation.devices.results[{index}].adminAccess"
            field_errors += await self._admin_access.validate_namespace_label(
                old["metadata"].get("namespace") or "", path
            )
        if any(status.get(name) != old_status.get(name) for name in ("allocation", "reservedFor")):
            field_errors += await self._authorize_binding_change(context)
        if status.get("allocation") is not None:
            field_errors += await self._authorize_device_changes(context, status, old_status)
        _raise_if_invalid(old, field_errors)
        return _noop_finish

    async def after_delete(self, obj: Object) -> None:
        """There is nothing to release."""

    async def _authorize_binding_change(self, context: RequestContext) -> list[FieldError]:
        attributes = _authorization_attributes(context, context.info.verb, "binding")
        problem = await self._denial_message(attributes)
        if not problem:
            return []
        text = (
            "changing status.allocation or status.reservedFor requires "
            f'resource="resourceclaims/binding", verb="{attributes.verb}" permission: {problem}'
        )
        return [errors.field_forbidden("status.allocation", text)]

    async def _authorize_device_changes(
        self, context: RequestContext, status: Object, old_status: Object
    ) -> list[FieldError]:
        """Authorizes each changed driver. On the allocated node, the associated-node verb is enough."""
        verbs = [f"arbitrary-node:{context.info.verb}"]
        if _is_user_on_node(context.user, _allocated_node_name(status["allocation"])):
            verbs.insert(0, f"associated-node:{context.info.verb}")
        field_errors = []
        for driver in _changed_drivers(status, old_status):
            problems = []
            for verb in verbs:
                attributes = _authorization_attributes(context, verb, "driver")
                attributes = msgspec.structs.replace(
                    attributes, namespace=context.info.namespace, name=driver
                )
                problems.append(await self._denial_message(attributes))
                if not problems[-1]:
                    break
            else:
                text = (
                    f'changing status.devices requires resource="resourceclaims/driver", '
                    f'verb="[{" ".join(verbs)}]" permission: {problems[0]}'
                )
                field_errors.append(errors.field_forbidden("status.devices", text))
        return field_errors

    async def _denial_message(self, attributes: AuthorizationAttributes) -> str:
        """Returns the denial message, or an empty string if allowed."""
        decision = await self._authorizer.authorize(attributes)
        if decision.allowed:
            return ""
        return forbidden_error(attributes, ": ".join(filter(None, (decision.error, decision.reason)))).message


def _raise_if_invalid(obj: Object, field_errors: list[FieldError]) -> None:
    if field_errors:
        raise errors.invalid(obj["kind"], obj["metadata"].get("name") or "", field_errors, GROUP)


def _authorization_attributes(
    context: RequestContext, verb: str, subresource: str
) -> AuthorizationAttributes:
    return AuthorizationAttributes(
        user=context.user,
        verb=verb,
        is_resource_request=True,
        group=GROUP,
        version=context.info.version,
        resource="resourceclaims",
        subresource=subresource,
    )


def _admin_access_result_index(status: Object) -> int | None:
    """Returns the index of the first allocated device with admin access."""
    results = ((status.get("allocation") or {}).get("devices") or {}).get("results") or ()
    return next((index for index, result in enumerate(results) if result.get("adminAccess")), None)


def _changed_drivers(status: Object, old_status: Object) -> list[str]:
    """Drivers whose devices were added, changed or taken away."""
    new, old = _devices_by_key(status), _devices_by_key(old_status)
    return sorted({key[0] for key in new.keys() | old.keys() if new.get(key) != old.get(key)})


def _devices_by_key(status: Object) -> dict[tuple[str, ...], Any]:
    names = ("driver", "pool", "device", "shareID")
    return {tuple(item.get(name) or "" for name in names): item for item in status.get("devices") or ()}


def _allocated_node_name(allocation: Object) -> str:
    """The one node that an allocation is for; empty when its selector says anything else."""
    match (allocation.get("nodeSelector") or {}).get("nodeSelectorTerms"):
        case [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}], **rest}] if (
            not rest.get("matchExpressions")
        ):
            return str(name)
    return ""


def _is_user_on_node(user: UserInfo, node: str) -> bool:
    names = user.extra.get(_NODE_NAME) or ()
    return bool(
        node
        and user.name.startswith(_SERVICE_ACCOUNT_PREFIX)
        and tuple(names) == (node,)
        and not validation_names.name_is_dns_subdomain(node, False)
    )
