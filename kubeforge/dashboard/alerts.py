"""Builds the dashboard's alerts, most severe first. No I/O."""

from collections.abc import Iterator, Mapping, Sequence

from kubeforge.dashboard.rows import Row
from kubeforge.pki import expiry_report
from kubeforge.state import journal

EXPIRY_WARNING_SECONDS = expiry_report.WARNING_PERIOD.total_seconds()
_SEVERITY_ORDER = ("bad", "warn", "busy")


def build_alerts(
    nodes: Sequence[Row],
    pods: Sequence[Row],
    machines: Mapping[str, Row],
    certificates: Sequence[Row],
    backup: Row,
    differences: Sequence[str],
    now: float,
    unfinished: Sequence[journal.Entry] = (),
) -> list[Row]:
    """Return all alerts, each with the page that has its details."""
    alerts = [
        *_node_alerts(nodes, machines),
        *_pod_alerts(pods),
        *_certificate_alerts(certificates, now),
        *_backup_alerts(backup),
        *({"tone": "warn", "text": str(entry), "page": "maintenance"} for entry in unfinished),
        *({"tone": "warn", "text": text, "page": "inventory"} for text in differences),
    ]
    return sorted(alerts, key=lambda alert: _SEVERITY_ORDER.index(str(alert["tone"])))


def _node_alerts(nodes: Sequence[Row], machines: Mapping[str, Row]) -> Iterator[Row]:
    for node in nodes:
        if node["tone"] != "ok":
            problem = f"has {node['why']}" if node["ready"] else f"is not ready: {node['why']}"
            yield {"tone": node["tone"], "text": f"{node['name']} {problem}", "page": "nodes"}
        if node["cordoned"]:
            yield {"tone": "warn", "text": f"{node['name']} is cordoned", "page": "nodes"}
    for name, machine in machines.items():
        if machine["problem"]:
            yield {"tone": "bad", "text": f"{name}: {machine['problem']}", "page": "nodes"}
        elif machine["down"]:
            text = f"{name}: {', '.join(machine['down'])} {'is' if len(machine['down']) == 1 else 'are'} down"
            yield {"tone": "bad", "text": text, "page": "nodes"}


def _pod_alerts(pods: Sequence[Row]) -> Iterator[Row]:
    """Yield pod alerts, grouping pods with the same problem in one namespace."""
    unscheduled_pods: list[Row] = []
    groups: dict[tuple[str, str, str], list[Row]] = {}
    for pod in pods:
        if not pod["node"] and pod["tone"] == "warn":
            unscheduled_pods.append(pod)
        elif pod["tone"] in ("bad", "warn"):
            state = "not ready" if pod["state"] == "Running" else pod["state"]
            state += f" after {pod['cause']}" if pod.get("cause") else ""
            groups.setdefault((pod["tone"], pod["namespace"], state), []).append(pod)
    if unscheduled_pods:
        names = (
            f"{unscheduled_pods[0]['namespace']}/{unscheduled_pods[0]['name']}"
            if len(unscheduled_pods) == 1
            else f"{len(unscheduled_pods)} pods"
        )
        yield {"tone": "warn", "text": f"{names} cannot be scheduled", "page": "pending"}
    for (severity, namespace, state), group in sorted(groups.items(), key=lambda item: -len(item[1])):
        subject = group[0]["name"] if len(group) == 1 else f"{len(group)} pods"
        yield {"tone": severity, "text": f"{namespace}/{subject}: {state}", "page": "pods"}


def _certificate_alerts(certificates: Sequence[Row], now: float) -> Iterator[Row]:
    for certificate in certificates:
        remaining_seconds = certificate["ends"] - now
        if remaining_seconds < EXPIRY_WARNING_SECONDS and not certificate["renewed"]:
            expiry_text = (
                "has expired" if remaining_seconds < 0 else f"expires in {remaining_seconds / 86400:.0f} days"
            )
            severity = "bad" if remaining_seconds < EXPIRY_WARNING_SECONDS / 4 else "warn"
            yield {"tone": severity, "text": f"{certificate['what']} {expiry_text}", "page": "maintenance"}


def _backup_alerts(backup: Row) -> Iterator[Row]:
    for text in backup.get("warnings") or ():
        yield {"tone": "warn", "text": text, "page": "maintenance"}
    for text in backup.get("problems") or ():
        yield {"tone": "bad", "text": text, "page": "maintenance"}
    if backup.get("failed"):
        yield {"tone": "bad", "text": f"The last backup failed: {backup['reason']}", "page": "maintenance"}
    elif backup.get("known") and not (backup.get("time") or backup.get("problems")):
        yield {"tone": "warn", "text": "The cluster has no recorded backup", "page": "maintenance"}
