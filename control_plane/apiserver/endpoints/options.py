"""Parses query parameters and DeleteOptions bodies into typed options.

Source: k8s.io/apimachinery/pkg/apis/meta/v1 (types.go, validation), k8s.io/apiserver/pkg/endpoints/handlers.
"""

from collections.abc import Mapping, Sequence

import msgspec

from control_plane.api import address_reassignment, errors, go_numbers, selectors
from control_plane.api.errors import FieldError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry import deletion, managed_entries
from control_plane.apiserver.registry.interface import DeleteOptions, ListOptions, WatchOptions
from control_plane.apiserver.request import MASTERS_GROUP, RequestContext

type Query = Mapping[str, list[str]]

DELETE_OPTIONS = GroupVersionKind("", "v1", "DeleteOptions")


class WriteOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a create, update or patch. ``field_validation`` is Strict, Warn or Ignore."""

    dry_run: bool = False
    field_manager: str = ""
    field_validation: str = "Warn"
    force: bool | None = None


_DEFAULT = WriteOptions()


def first_query_value(query: Query, name: str) -> str:
    values = query.get(name)
    return values[0] if values else ""


def bool_param(query: Query, name: str) -> bool | None:
    """Returns a boolean parameter, or None if absent. As upstream, only "false" and "0" are false."""
    values = query.get(name)
    return values[0].lower() not in ("false", "0") if values else None


def int_param(query: Query, name: str) -> int | None:
    """Returns an integer parameter, or None if absent.

    Raises: StatusError 400.
    """
    values = query.get(name)
    if not values:
        return None
    try:
        return go_numbers.parse(values[0])
    except ValueError as error:
        raise errors.bad_request(str(error)) from error


def parse_write_options(query: Query, kind: str, first_problems: Sequence[FieldError] = ()) -> WriteOptions:
    """Parses write options. An error names ``kind`` and lists ``first_problems`` first.

    Raises: StatusError 422.
    """
    if not query and not first_problems:
        return _DEFAULT
    problems = dry_run_errors(query.get("dryRun", ()))
    manager = first_query_value(query, "fieldManager")
    problems = [*first_problems, *managed_entries.validate_manager_name(manager, "fieldManager"), *problems]
    validation = first_query_value(query, "fieldValidation")
    if validation not in ("", "Strict", "Warn", "Ignore"):
        problems.append(
            errors.field_not_supported("fieldValidation", validation, ("", "Ignore", "Strict", "Warn"))
        )
    if problems:
        raise errors.invalid(kind, "", problems, "meta.k8s.io")
    return WriteOptions(
        dry_run=bool(query.get("dryRun")),
        field_manager=manager,
        field_validation=validation or "Warn",
        force=bool_param(query, "force"),
    )


def dry_run_errors(values: object) -> list[FieldError]:
    if isinstance(values, (list, tuple)):
        unsupported_values = [value for value in values if value != "All"]
        if unsupported_values:
            return [errors.field_not_supported("dryRun", list(values), ("All",))]
    return []


def parse_list_options(query: Query) -> ListOptions:
    if not query:
        return _DEFAULT_LIST_OPTIONS
    int_param(query, "timeoutSeconds")  # Only watches use it, but it must be a number.
    return ListOptions(
        label_selector=first_query_value(query, "labelSelector"),
        field_selector=first_query_value(query, "fieldSelector"),
        limit=max(int_param(query, "limit") or 0, 0),
        continue_token=first_query_value(query, "continue"),
        resource_version=first_query_value(query, "resourceVersion"),
        resource_version_match=first_query_value(query, "resourceVersionMatch"),
        send_initial_events=bool_param(query, "sendInitialEvents"),
    )


_DEFAULT_LIST_OPTIONS = ListOptions()


def parse_watch_options(query: Query, name: str = "") -> WatchOptions:
    """Parses watch options. ``name`` is the only object that the watch was authorized for, if any.

    Raises: StatusError 400.
    """
    int_param(query, "limit")  # Only lists use it, but it must be a number.
    field_selector = first_query_value(query, "fieldSelector")
    if name and not field_selector:
        field_selector = f"metadata.name={selectors.escape_field_value(name)}"
    elif name:
        # The request was authorized for this name only, so the selector must not reach other objects.
        try:
            selected_name = selectors.parse_fields(field_selector).requires_exact_match("metadata.name")
        except ValueError as error:
            raise errors.bad_request(str(error)) from error
        if selected_name != name:
            raise errors.bad_request("fieldSelector metadata.name doesn't match requested name")
    return WatchOptions(
        label_selector=first_query_value(query, "labelSelector"),
        field_selector=field_selector,
        resource_version=first_query_value(query, "resourceVersion"),
        resource_version_match=first_query_value(query, "resourceVersionMatch"),
        send_initial_events=bool_param(query, "sendInitialEvents"),
        allow_bookmarks=bool_param(query, "allowWatchBookmarks") or False,
        continue_token=first_query_value(query, "continue"),
        skip_routine=bool_param(query, "skipRoutineUpdates") or False,
    )


def parse_delete_options(query: Query, body: Object | None) -> tuple[DeleteOptions, bool]:
    """The options and whether it is a dry run; a body overrides the query, as upstream has it.

    Raises:
        StatusError: 400 or 422.
    """
    if body is None:
        if not query:
            return DeleteOptions(), False
        body = {}
        for name in ("gracePeriodSeconds",):
            value = int_param(query, name)
            if value is not None:
                body[name] = value
        orphan = bool_param(query, "orphanDependents")
        if orphan is not None:
            body["orphanDependents"] = orphan
        if query.get("propagationPolicy"):
            body["propagationPolicy"] = query["propagationPolicy"][0]
        if query.get("dryRun"):
            body["dryRun"] = query["dryRun"]
        ignore_read_errors = bool_param(query, "ignoreStoreReadErrorWithClusterBreakingPotential")
        if ignore_read_errors is not None:
            body["ignoreStoreReadErrorWithClusterBreakingPotential"] = ignore_read_errors
        body["preconditions"] = {name: first_query_value(query, name) for name in ("uid", "resourceVersion")}
    preconditions = body.get("preconditions") or {}
    delete_options = DeleteOptions(
        grace_period_seconds=body.get("gracePeriodSeconds"),
        propagation_policy=body.get("propagationPolicy") or "",
        orphan_dependents=body.get("orphanDependents"),
        precondition_uid=preconditions.get("uid") or "",
        precondition_resource_version=preconditions.get("resourceVersion") or "",
        ignore_store_read_error=bool(body.get("ignoreStoreReadErrorWithClusterBreakingPotential")),
    )
    problems = [*deletion.validate_delete_options(delete_options), *dry_run_errors(body.get("dryRun") or ())]
    if problems:
        raise errors.invalid("DeleteOptions", "", problems, "meta.k8s.io")
    return delete_options, bool(body.get("dryRun"))


def reassigns_addresses(query: Query, context: RequestContext) -> bool:
    """Whether the installer asks to change immutable addresses. No RBAC rule can allow that."""
    info = context.info
    return (
        query.get(address_reassignment.PARAMETER) == ["true"]
        and MASTERS_GROUP in context.user.groups
        and (info.group, info.resource) in address_reassignment.RESOURCES
        and not info.subresource
    )
