"""Builds the dashboard's alerts, most severe first. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from kubeforge.operations.dashboard.rows import Row
from kubeforge.stages.pki import expiry_report

SOON = expiry_report.WARNING_PERIOD.total_seconds()
_ORDER = ("bad", "warn", "busy")


def of(
    nodes: Sequence[Row],
    pods: Sequence[Row],
    machines: Mapping[str, Row],
    certificates: Sequence[Row],
    backup: Row,
    differences: Sequence[str],
    now: float,
) -> list[Row]:
    """Return all alerts, each with the page that has its details."""
    found = [
        *_nodes(nodes, machines),
        *_pods(pods),
        *_certificates(certificates, now),
        *_backup(backup),
        *({"tone": "warn", "text": text, "page": "inventory"} for text in differences),
    ]
    return sorted(found, key=lambda one: _ORDER.index(str(one["tone"])))


def _nodes(nodes: Sequence[Row], machines: Mapping[str, Row]) -> Iterator[Row]:
    for node in nodes:
        if node["tone"] != "ok":
            what = f"has {node['why']}" if node["ready"] else f"is not ready: {node['why']}"
            yield {"tone": node["tone"], "text": f"{node['name']} {what}", "page": "nodes"}
        if node["cordoned"]:
            yield {"tone": "warn", "text": f"{node['name']} is cordoned", "page": "nodes"}
    for name, machine in machines.items():
        if machine["problem"]:
            yield {"tone": "bad", "text": f"{name}: {machine['problem']}", "page": "nodes"}
        elif machine["down"]:
            text = f"{name}: {', '.join(machine['down'])} {'is' if len(machine['down']) == 1 else 'are'} down"
            yield {"tone": "bad", "text": text, "page": "nodes"}


def _pods(pods: Sequence[Row]) -> Iterator[Row]:
    """Yield pod alerts, grouping pods with the same problem in one namespace."""
    nowhere = [one for one in pods if not one["node"] and one["tone"] == "warn"]
    if nowhere:
        names = (
            f"{nowhere[0]['namespace']}/{nowhere[0]['name']}" if len(nowhere) == 1 else f"{len(nowhere)} pods"
        )
        yield {"tone": "warn", "text": f"{names} cannot be scheduled", "page": "pending"}
    troubled = [one for one in pods if one["tone"] in ("bad", "warn") and one not in nowhere]
    counted = Counter((one["tone"], one["namespace"], one["state"]) for one in troubled)
    for (tone, namespace, state), count in counted.most_common():
        first = next(
            o for o in troubled if (o["tone"], o["namespace"], o["state"]) == (tone, namespace, state)
        )
        who = first["name"] if count == 1 else f"{count} pods"
        state = "not ready" if state == "Running" else state
        yield {"tone": tone, "text": f"{namespace}/{who}: {state}", "page": "pods"}


def _certificates(certificates: Sequence[Row], now: float) -> Iterator[Row]:
    for one in certificates:
        left = one["ends"] - now
        if left < SOON and not one["renewed"]:
            when = "has expired" if left < 0 else f"expires in {left / 86400:.0f} days"
            tone = "bad" if left < SOON / 4 else "warn"
            yield {"tone": tone, "text": f"{one['what']} {when}", "page": "maintenance"}


def _backup(backup: Row) -> Iterator[Row]:
    if backup.get("failed"):
        yield {"tone": "bad", "text": f"The last backup failed: {backup['reason']}", "page": "maintenance"}
    elif backup.get("known") and not backup.get("time"):
        yield {"tone": "warn", "text": "The cluster has no recorded backup", "page": "maintenance"}
