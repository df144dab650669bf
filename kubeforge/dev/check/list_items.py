"""Expands `kind: List` and typed lists such as `ConfigMapList` into their items."""

from collections.abc import Iterator
from typing import Any


def flatten(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each object in a document with its path, such as `items[0].items[2]`. Null items are skipped.

    An item of a typed list may omit its type. Source: apimachinery, unstructuredJSONScheme.decodeToList.
    """
    if not _is_list(value):
        yield path, value
        return
    item_kind = value["kind"].removesuffix("List")
    for index, item in enumerate(value.get("items") or ()):
        if item_kind and isinstance(item, dict) and item and not item.keys() & {"apiVersion", "kind"}:
            item = {"apiVersion": value.get("apiVersion"), "kind": item_kind, **item}
        if item is not None:
            yield from flatten(item, f"{path}.items[{index}]".removeprefix("."))


def _is_list(value: Any) -> bool:
    if not isinstance(value, dict) or not str(value.get("kind")).endswith("List"):
        return False
    if "items" in value:
        return value["items"] is None or isinstance(value["items"], list)
    # A custom resource such as AllowList has a name.
    metadata = value.get("metadata")
    return value["kind"] == "List" or not (isinstance(metadata, dict) and metadata.get("name"))
