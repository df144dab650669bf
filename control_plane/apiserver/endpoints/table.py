"""Converts objects to a Table, which `kubectl get` requests, or to PartialObjectMetadata.

Kinds without a printer show their name and creation time.

Source: kubernetes/apiserver pkg/endpoints/handlers/response.go, pkg/registry/rest/table.go; KEP-2334.
"""

from collections.abc import Iterable
from datetime import datetime
from typing import Final

from control_plane.api import meta, scheme
from control_plane.apiserver.endpoints.printers import (
    access,
    cluster,
    common,
    networking,
    pods,
    storage,
    workloads,
)
from control_plane.apiserver.registry.catalog import Columns
from control_plane.apiserver.registry.defaults.workloads import TEMPLATE_GENERATION

GROUP: Final = "meta.k8s.io"

_PRINTERS: Final[dict[tuple[str, str], common.Printer]] = {
    **pods.PRINTERS,
    **workloads.PRINTERS,
    **cluster.PRINTERS,
    **networking.PRINTERS,
    **storage.PRINTERS,
    **access.PRINTERS,
}


def _default_cells(obj: meta.Object, now: datetime) -> common.Cells:
    return [meta.name_of(obj), meta.metadata(obj).get("creationTimestamp")]


_DEFAULT: Final = common.Printer((common.NAME, common.CREATED_AT), _default_cells)


def to_table(
    resource: scheme.Resource,
    objects: Iterable[meta.Object],
    *,
    list_meta: meta.Object | None,
    include_object: str = "Metadata",
    version: str = "v1",
    now: datetime,
    columns: Columns | None = None,
) -> meta.Object:
    """Builds a Table. ``columns`` holds a CRD's printer columns.

    `list_meta` is None for a single object, whose resourceVersion is then used. `include_object` is None,
    Metadata or Object.
    """
    if columns is None:
        printer = printer_of(resource.group, resource.kind)
        column_definitions = [column.to_column_definition for column in printer.columns]
    else:
        printer = common.Printer((), columns.cells)
        column_definitions = list(columns.definitions)
    ordered_objects = list(objects) if printer.order is None else sorted(objects, key=printer.order)
    rows = [_build_row(printer, obj, include_object, version, now) for obj in ordered_objects]
    if list_meta is None:
        revision = meta.resource_version_of(ordered_objects[0]) if ordered_objects else ""
        list_meta = {"resourceVersion": revision} if revision else {}
    elif printer.default is not None and (name := printer.default(ordered_objects)):
        for row in rows:
            if row["cells"][0] == name:
                row["cells"][0] = f"{name} (default)"
    return {
        "kind": "Table",
        "apiVersion": f"{GROUP}/{version}",
        "metadata": list_meta,
        "columnDefinitions": column_definitions,
        "rows": rows,
    }


def format_age(timestamp: str, now: datetime) -> str:
    """Formats a timestamp for a column of type date."""
    try:
        return common.human_duration((now - meta.parse_time(timestamp)).total_seconds())
    except ValueError:
        return "<invalid>"


def printer_of(group: str, kind: str) -> common.Printer:
    """Returns a kind's printer, or the default one."""
    return _PRINTERS.get((group, kind), _DEFAULT)


def has_printer(group: str, kind: str) -> bool:
    """Whether upstream prints the kind with its shared printers instead of in its registry."""
    return (group, kind) in _PRINTERS and group != "apiextensions.k8s.io"


def _build_row(
    printer: common.Printer, obj: meta.Object, include_object: str, version: str, now: datetime
) -> meta.Object:
    row: meta.Object = {"cells": printer.cells(obj, now)}
    conditions = printer.conditions(obj) if printer.conditions else []
    if conditions:
        row["conditions"] = conditions
    if include_object == "Object":
        row["object"] = obj
    else:
        row["object"] = None if include_object == "None" else to_partial_object_metadata(obj, version=version)
    return row


def to_partial_object_metadata(obj: meta.Object, *, version: str = "v1") -> meta.Object:
    """An object's metadata alone, as PartialObjectMetadata."""
    metadata = obj.get("metadata") or {}
    if obj.get("kind") == "DaemonSet":
        metadata = _without_template_generation(metadata)
    return {
        "kind": "PartialObjectMetadata",
        "apiVersion": f"{GROUP}/{version}",
        "metadata": metadata,
    }


def _without_template_generation(metadata: meta.Object) -> meta.Object:
    """Drops the annotation for a legacy field, which upstream only adds to the full object."""
    annotations = dict(metadata.get("annotations") or {})
    annotations.pop(TEMPLATE_GENERATION, None)
    result = {name: value for name, value in metadata.items() if name != "annotations"}
    return {**result, "annotations": annotations} if annotations else result


def to_partial_object_metadata_list(
    objects: Iterable[meta.Object], *, list_meta: meta.Object, version: str = "v1"
) -> meta.Object:
    """Builds a PartialObjectMetadataList. Tests compare the streaming encoder against it."""
    return {
        "kind": "PartialObjectMetadataList",
        "apiVersion": f"{GROUP}/{version}",
        "metadata": list_meta,
        "items": [to_partial_object_metadata(obj, version=version) for obj in objects],
    }
