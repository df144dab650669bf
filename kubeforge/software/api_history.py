"""Which APIs and fields each Kubernetes minor version adds or removes, and which objects use them.

`scripts/api_history.py` generates the table. Everything here is pure, apart from reading it.
"""

import functools
import json
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from control_plane.api import meta, schema
from kubeforge import helm_records

FILE = Path(__file__).with_suffix(".json")
_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


class Api(NamedTuple):
    """A kind in one version of its group."""

    api_version: str
    kind: str

    def __str__(self) -> str:
        return f"{self.api_version} {self.kind}"

    @property
    def group(self) -> str:
        return self.api_version.rpartition("/")[0]

    @property
    def resource(self) -> str:
        """The kind's plural, as request paths have it."""
        name = self.kind.lower()
        return re.sub("y$", "ie", name) + ("es" if name.endswith("s") else "s")


class History(msgspec.Struct, frozen=True):
    """The minor version in which each API is `removed` or `added`, and each field by its definition.

    Additions are known up to the version `newest`, and later removals only as far as upstream announced them.
    """

    newest: int
    removed: dict[str, int]
    added: dict[str, int]
    added_fields: dict[str, dict[str, int]]


@functools.cache
def history() -> History:
    return msgspec.json.decode(FILE.read_bytes(), type=History)


def _between(table: Mapping[str, int], older: int, newer: int) -> dict[Api, int]:
    return {Api(*name.split()): minor for name, minor in table.items() if older < minor <= newer}


def removed_apis(older: int, newer: int) -> dict[Api, int]:
    """Return the APIs that go between two minor versions, each with the version that removes it."""
    return _between(history().removed, older, newer)


def added_apis(older: int, newer: int) -> dict[Api, int]:
    """Return the APIs that come between two minor versions, each with the version that adds it."""
    return _between(history().added, older, newer)


def written_versions(obj: meta.Object) -> set[tuple[str, str]]:
    """Return the API versions in which clients have written an object, each with the client's name."""
    versions = {
        (entry.get("apiVersion", ""), entry.get("manager", ""))
        for entry in obj["metadata"].get("managedFields") or ()
    }
    try:
        applied_version = json.loads(meta.annotations_of(obj)[_LAST_APPLIED])["apiVersion"]
    except KeyError, TypeError, ValueError, RecursionError:
        return versions  # The annotation is optional, and users can write anything into it.
    if isinstance(applied_version, str) and applied_version not in dict(versions):
        versions.add((applied_version, "kubectl apply"))
    return versions


def apis_in_helm_release(record: bytes, apis: Collection[Api]) -> set[Api]:
    """Return those of `apis` that a release's manifests and hooks use. `record` is base64, as Helm writes it.

    Raises: ValueError if the record cannot be read.
    """
    release = helm_records.decode(helm_records.unpack(record))
    manifests = [release.manifest, *(hook.manifest for hook in release.hooks or ())]
    versions = {api.api_version for api in apis}
    objects = helm_records.parse_objects(
        *(text for text in manifests if any(version in text for version in versions))
    )
    return {Api(obj["apiVersion"], obj["kind"]) for obj in objects} & set(apis)


def _definition_of(api: Api) -> str:
    version = api.api_version.rpartition("/")[2]
    return schema.definition_of(meta.GroupVersionKind(api.group, version, api.kind)) or ""


def _element_definition(field_type: schema.Type) -> str:
    return _element_definition(field_type.element) if field_type.element else field_type.definition


@functools.cache
def _reaches_newer_field(definition: str, minor: int) -> bool:
    seen, pending = {"", definition}, [definition] if definition else []
    while pending:
        name = pending.pop()
        if any(added > minor for added in history().added_fields.get(name, {}).values()):
            return True
        children = {_element_definition(field.type) for field in schema.fields_of_definition(name).values()}
        pending += children - seen
        seen |= children
    return False


def has_newer_fields(api: Api, minor: int) -> bool:
    """Return whether objects of this kind can have fields that the version `minor` does not know."""
    return _reaches_newer_field(_definition_of(api), minor)


def newer_fields(obj: meta.Object, minor: int) -> set[str]:
    """Return the paths of an object's fields that the version `minor` does not know, without list indexes."""
    definition = _definition_of(Api(obj["apiVersion"], obj["kind"]))
    return set(_newer_fields(obj, schema.type_of(definition), minor, "")) if definition else set()


def _newer_fields(value: Any, value_type: schema.Type, minor: int, path: str) -> Iterator[str]:
    if not value or not _reaches_newer_field(_element_definition(value_type), minor):
        return
    if value_type.element:
        for item in value.values() if isinstance(value, dict) else value:
            yield from _newer_fields(item, value_type.element, minor, path)
        return
    fields = schema.fields_of_definition(value_type.definition)
    added_fields = history().added_fields.get(value_type.definition, {})
    for name, item in value.items():
        if added_fields.get(name, 0) > minor and item is not None:
            yield f"{path}{name}"
        elif name in fields:
            yield from _newer_fields(item, fields[name].type, minor, f"{path}{name}.")
