"""Finds every list and map in the schemas of the kinds that tenants write, and grows them."""

import copy
import functools
import re
from collections.abc import Iterator, Mapping

from control_plane.api import gated_fields, meta, schema
from kubeforge.objects.gateway_api import crds
from tests.growth import examples

#: A workload's pod template counts as one field, in which all fields of a pod grow by this share of its size.
TEMPLATE_SHARE = 60


def _schema_of(kind: str) -> dict:
    group, _, version = examples.OBJECTS[kind]["apiVersion"].rpartition("/")
    if definition := schema.definition_of(meta.GroupVersionKind(group, version, kind)):
        return {"$ref": definition}
    (crd,) = (crd["spec"] for crd in crds.build_crds() if crd["spec"]["names"]["kind"] == kind)
    (served,) = (item["schema"]["openAPIV3Schema"] for item in crd["versions"] if item["name"] == version)
    return {"properties": {**served["properties"], "metadata": {"$ref": schema.OBJECT_META}}}


def _collections(node: dict, path: str) -> Iterator[tuple[str, str]]:
    """Yields the path and the form of each list and map. A path goes through lists without an index."""
    definition = node.get("$ref", "")
    node = schema.definitions()[definition] if definition else node
    if definition.endswith(".PodTemplateSpec"):
        yield path, "template"
    elif node.get("type") == "array":
        yield path, "list"
        yield from _collections(node["items"], path)
    elif isinstance(node.get("additionalProperties"), dict):
        yield path, "map"
    else:
        for name, child in node.get("properties", {}).items():
            if not gated_fields.is_field_disabled(definition, name):
                yield from _collections(child, f"{path}.{name}")


def _scalars(node: dict, path: str) -> Iterator[tuple[str, str]]:
    definition = node.get("$ref", "")
    node = schema.definitions()[definition] if definition else node
    if definition.endswith(".Quantity"):
        yield path, "quantity"
    elif definition.endswith(".IntOrString") or node.get("type") == "integer":
        yield path, node.get("format") if node.get("format") == "int64" else "int32"
    elif node.get("type") == "array":
        yield from (
            _scalars(node["items"], path) if "$ref" in node["items"] or "properties" in node["items"] else ()
        )
    else:
        for name, child in node.get("properties", {}).items():
            if not gated_fields.is_field_disabled(definition, name):
                yield from _scalars(child, f"{path}.{name}")


@functools.cache
def scalars(kind: str) -> dict[str, str]:
    """The integers and quantities of a kind by path, as ``int32``, ``int64`` or ``quantity``."""
    return dict(_scalars(_schema_of(kind), kind))


@functools.cache
def forms() -> dict[str, str]:
    """All lists, maps and pod templates by path, such as ``Pod.spec.containers.env``."""
    return dict(pair for kind in examples.OBJECTS for pair in _collections(_schema_of(kind), kind))


@functools.cache
def growable() -> tuple[str, ...]:
    return tuple(path for path in forms() if not any(re.search(rule, path) for rule in examples.EXEMPT))


def kind_of(path: str) -> str:
    return path.partition(".")[0]


def _lookup(table: Mapping[str, object], path: str, default=None):
    return next((value for rule, value in table.items() if re.search(rf"(^|\.)({rule})$", path)), default)


def grow(kind: str, sizes: Mapping[str, int]) -> dict:
    """Returns the example of a kind, with at least ``sizes[path]`` items in each of those fields."""
    obj, variants = {"kind": kind, **copy.deepcopy(examples.OBJECTS[kind])}, {}
    # Nested fields come first, because their alternatives count towards the size of the outer list.
    for path, size in sorted(sizes.items(), key=lambda item: -item[0].count(".")):
        if kind_of(path) == kind:
            _grow_field(obj, path, size, variants)
    examples.make_consistent(obj)
    return obj


def _grow_field(node: dict, path: str, size: int, variants: dict) -> None:
    prefix, *parents, last = path.split(".")
    for name in parents:
        prefix += f".{name}"
        if forms().get(prefix) == "list":
            node = _parent_item(node.setdefault(name, []), prefix, path.removeprefix(prefix), variants)
        else:
            node = node.setdefault(name, copy.deepcopy(_lookup(examples.REQUIRED, prefix, {})))
    if forms()[path] == "template":
        pod_fields = (field for field in growable() if field.startswith("Pod.spec."))
        sizes = {
            field: min(max(size // TEMPLATE_SHARE, 1), examples.largest_accepted.get(field, size))
            for field in pod_fields
            if "ephemeralContainers" not in field
        }
        node[last]["spec"] = {**grow("Pod", sizes)["spec"], **node[last]["spec"], "nodeName": None}
        node[last]["spec"]["containers"] = grow("Pod", sizes)["spec"]["containers"]
    elif forms()[path] == "map":
        entries = node.setdefault(last, {})
        make = _lookup(examples.ITEMS, path, lambda number: (f"k{number}", "v"))
        entries.update(make(number) for number in range(len(entries), size))
    else:
        items = node.setdefault(last, [])
        make = _lookup(examples.ITEMS, path, lambda number: f"v{number}")
        items.extend(copy.deepcopy(make(number)) for number in range(len(items), size))


def _parent_item(items: list, path: str, rest: str, variants: dict) -> dict:
    """The one item of a list in which a nested field grows. Alternatives each get their own."""
    for part, make in _lookup(examples.VARIANTS, path, {}).items():
        if re.match(part, rest):
            if (id(items), part) not in variants:
                variants[id(items), part] = copy.deepcopy(make(90_000 + len(variants)))
                items.insert(0, variants[id(items), part])
            return variants[id(items), part]
    plain = [item for item in items if not any(item is variant for variant in variants.values())]
    if not plain:
        items.append(copy.deepcopy(_lookup(examples.ITEMS, path, lambda _: {})(len(items))))
    return plain[0] if plain else items[-1]
