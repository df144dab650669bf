"""Checks that the API server accepts each object as it is stored, with a dry run that adds an annotation."""

from collections.abc import Iterator
from typing import Any

import msgspec

from control_plane.api import errors, meta, scheme
from control_plane.api.resources import GroupVersionResource
from control_plane.apiserver.storage.interface import Entry
from control_plane.client import rest
from control_plane.dev.rehearsal import datastore
from control_plane.dev.rehearsal.findings import (
    Findings,
    describe_error,
    format_field_list,
    object_display_name,
)


async def check(
    client: rest.Client,
    resource: scheme.Resource,
    entry: Entry,
    contents: datastore.Contents,
    findings: Findings,
) -> None:
    """Reports an object whose update fails or loses fields."""
    if "update" not in resource.verbs:
        return
    if (
        resource.group_resource in contents.webhook_conversion_crds
        and contents.cr_api_versions_by_key.get(entry.key) != resource.api_version
    ):
        text = "updates of custom resources that need a conversion webhook"
        findings.add("not-rehearsed", text, object_display_name(entry.decode()))
        return
    path = GroupVersionResource(
        resource.group, resource.version, resource.resource, resource.kind, resource.namespaced
    ).object_path(entry.namespace, entry.name)
    try:
        stored_body = await client.raw("GET", path) if resource.needs_conversion else entry.data
        obj = msgspec.json.decode(stored_body)
        # The server does not validate an update that changes nothing.
        obj["metadata"]["annotations"] = {**meta.annotations_of(obj), "rehearsal": ""}
        obj["metadata"].pop("managedFields", None)
        body = msgspec.json.encode(obj)
        returned_body = await client.raw(
            "PUT", path, params={"dryRun": "All"}, body=body, content_type="application/json"
        )
    except errors.StatusError as error:
        if _is_compatibility_failure(error):
            findings.add(
                "destructive",
                f"cannot be updated ({describe_error(error)})",
                object_display_name(entry.decode()),
            )
        return
    if lost_fields := set(_lost_fields(obj, msgspec.json.decode(returned_body), "")):
        findings.add(
            "destructive",
            f"would lose {format_field_list(lost_fields)} at the next update",
            object_display_name(obj),
        )


def _is_compatibility_failure(error: errors.StatusError) -> bool:
    """Whether the error is neither a concurrent write nor the decision of one of the cluster's policies."""
    if "ValidatingAdmissionPolicy" in error.message:
        return "compil" in error.message
    return error.code not in (403, 404, 409)


def _lost_fields(old_value: Any, new_value: Any, path: str) -> Iterator[str]:
    if old_value == new_value:
        return
    if isinstance(old_value, dict) and isinstance(new_value, dict):
        for name, child in old_value.items():
            if name in new_value:
                yield from _lost_fields(child, new_value[name], f"{path}{name}.")
            elif child:
                yield f"{path}{name}"
    elif isinstance(old_value, list) and isinstance(new_value, list) and len(old_value) == len(new_value):
        for old, new in zip(old_value, new_value, strict=True):
            yield from _lost_fields(old, new, path)
