"""Selects Events for the page. There can be too many to send, so filters apply here, before the limit."""

from collections.abc import Iterable, Sequence

import msgspec

from control_plane.api.meta import Object
from kubeforge import vault_values
from kubeforge.dashboard import rows


class Query(msgspec.Struct, frozen=True, kw_only=True):
    """An Event must contain every word of `filter`. `pod` is a pod's `namespace/name`."""

    filter: str = ""
    namespace: str = ""
    pod: str = ""
    warnings: bool = False
    limit: int = 0


def to_rows(objects: Iterable[Object]) -> list[rows.Row]:
    """Return the rows, newest first. Values from vaults are hidden now, or a filter could guess them."""
    found = vault_values.hide_in_data([_row(obj) for obj in objects])
    return sorted(found, key=lambda row: float(row["time"]), reverse=True)


def _row(obj: Object) -> rows.Row:
    involved_object = obj.get("regarding") or obj.get("involvedObject") or {}
    series = obj.get("series") or {}
    last_seen = (
        series.get("lastObservedTime")
        or obj.get("deprecatedLastTimestamp")
        or obj.get("lastTimestamp")
        or obj.get("eventTime")
        or obj["metadata"].get("creationTimestamp")
    )
    return {
        "uid": obj["metadata"].get("uid", ""),
        "time": rows.to_unix_time(last_seen),
        "type": obj.get("type") or "Normal",
        "reason": obj.get("reason", ""),
        "kind": involved_object.get("kind", ""),
        "namespace": involved_object.get("namespace", ""),
        "name": involved_object.get("name", ""),
        "text": obj.get("note") or obj.get("message") or "",
        "count": series.get("count") or obj.get("deprecatedCount") or obj.get("count") or 1,
    }


def select(events: Sequence[rows.Row], query: Query) -> rows.Row:
    """Return the first matching `items`, the number `matching`, and the `total` and `namespaces` of all."""
    words = query.filter.lower().split()

    def matches(event: rows.Row) -> bool:
        name = f"{event['namespace']}/{event['name']}"
        text = f"{event['reason']} {event['kind']} {name} {event['text']}".lower() if words else ""
        return (
            (not query.warnings or event["type"] != "Normal")
            and query.namespace in ("", event["namespace"])
            and (not query.pod or (event["kind"], name) == ("Pod", query.pod))
            and all(word in text for word in words)
        )

    matching = list(filter(matches, events))
    return {
        "items": matching[: query.limit],
        "matching": len(matching),
        "total": len(events),
        "namespaces": sorted({event["namespace"] for event in events}),
    }
