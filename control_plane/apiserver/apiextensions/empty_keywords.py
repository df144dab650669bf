"""Keeps those empty keywords of a CRD's schema that make it invalid.

Decoding treats an empty list or map as unset. Upstream rejects a few, which Java's official client sends for
every schema unless told otherwise. They are put back for validation, so they are never stored.
"""

from typing import Any, Final

from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas

#: With a status subresource, the root of a schema must not have these.
_ROOT_KEYWORDS: Final = (
    *("enum", "allOf", "oneOf", "anyOf", "patternProperties", "definitions"),
    schemas.LIST_MAP_KEYS,
)


def restore(decoded: Object, sent: Object) -> None:
    """``decoded`` is changed in place. ``sent`` is the same CRD as the client wrote it."""
    for version, sent_version in zip(_versions(decoded), _versions(sent), strict=False):
        root, sent_root = _schema(version), _schema(sent_version)
        if root is None or sent_root is None:
            continue
        if (version.get("subresources") or {}).get("status") is not None:
            root.update({name: sent_root[name] for name in _ROOT_KEYWORDS if sent_root.get(name) in ([], {})})
        pending: list[tuple[Any, Any]] = [(root, sent_root)]
        while pending:
            schema, sent_schema = pending.pop()
            if not isinstance(schema, dict) or not isinstance(sent_schema, dict):
                continue
            if sent_schema.get("dependencies") == {}:
                schema["dependencies"] = {}
            pending += [
                (schema.get(name), sent_schema.get(name)) for name in ("items", "additionalProperties")
            ]
            pending.append((schema.get("not"), sent_schema.get("not")))
            sent_fields = schemas.properties(sent_schema)
            pending += [(field, sent_fields.get(name)) for name, field in schemas.properties(schema).items()]
            for name in ("allOf", "anyOf", "oneOf"):
                pending += zip(schema.get(name) or (), sent_schema.get(name) or (), strict=False)


def _versions(crd: Object) -> list[Object]:
    return [version or {} for version in (crd.get("spec") or {}).get("versions") or ()]


def _schema(version: Object) -> Object | None:
    schema: Object | None = (version.get("schema") or {}).get("openAPIV3Schema")
    return schema
