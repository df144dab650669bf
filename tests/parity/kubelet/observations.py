"""Normalizes what a kubelet did with a pod into flat keys and texts, without IDs, addresses and times."""

import itertools
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf.json_format import MessageToDict

from tests.parity.kubelet.runtime import PodRecord
from tests.parity.kubelet.scenarios import NODE_IP

#: Events that count only with these faults. Otherwise they depend on timing: on how soon a container exits,
#: a CSI driver registers, or a probe follows a fault.
_RACY_EVENTS = {"BackOff": (), "FailedMount": ("mount-error",), "Unhealthy": ("unhealthy", "hung", "")}
_PORTS = "io.kubernetes.container.ports"
_STATUS_LISTS = ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses")
_VARIABLE = (
    (re.compile(r"\b[0-9a-f]{64}\b"), "ID"),
    (re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?<![0-9a-f])[0-9a-f]{32}\b"), "UID"),
    (re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z"), "TIME"),
    (re.compile(r"\b10\.244\.\d+\.\d+"), "POD-IP"),
    (re.compile(r"(?<=/)[0-9a-f]{8}$"), "RANDOM"),
)


def format_calls(record: PodRecord, since: int) -> str:
    """Lists the calls in order. Stops are sorted, because only sidecars stop in a fixed order."""
    ordered: list[str] = []
    groups = itertools.groupby(
        record.calls[since:], lambda call: call.startswith(("StopContainer", "preStop"))
    )
    for is_stopping, group in groups:
        if not is_stopping:
            ordered += group
        elif record.scenario.kind == "sidecar":
            ordered += sorted(group, key=lambda call: not call.startswith("preStop"))
        else:
            ordered += sorted(group, key=lambda call: (not call.startswith("preStop"), call))
    return ", ".join(ordered)


def format_event_reasons(record: PodRecord, pod_events: Iterable[dict[str, Any]]) -> str:
    ignored = {reason for reason, faults in _RACY_EVENTS.items() if record.scenario.fault not in faults}
    if record.scenario.storage is not None and not record.sandbox_config:
        ignored.discard("FailedMount")
    reasons = {
        event["reason"] + "".join(re.findall(r"\{.*\}", event["involvedObject"].get("fieldPath", "")))
        for event in pod_events
        if event["reason"] not in ignored
    }
    return " ".join(sorted(reasons))


def format_warnings(pod_events: Iterable[dict[str, Any]]) -> dict[str, str]:
    """Returns the distinct messages of Warning events by container."""
    messages: dict[str, set[str]] = {}
    for event in pod_events:
        if event["type"] == "Warning":
            name = "".join(re.findall(r"\{(.*)\}", event["involvedObject"].get("fieldPath", ""))) or "pod"
            messages.setdefault(f"{name}.warnings", set()).add(mask_variable_parts(event["message"]))
    return {key: " | ".join(sorted(texts)) for key, texts in messages.items()}


def normalized_pod_status(record: PodRecord, pod: dict[str, Any]) -> dict[str, str]:
    """Returns the pod's status. Conditions that are simply true and restart counts of 0 are left out."""
    current = pod.get("status") or {}
    names = {NODE_IP: "node"} | {ip: f"sandbox-{number}" for number, ip in enumerate(record.addresses)}
    observed = {
        "phase": _join_nonempty(current.get("phase"), current.get("reason"), current.get("message")),
        "podIPs": _join_nonempty(
            *(names.get(entry["ip"], entry["ip"]) for entry in current.get("podIPs", ()))
        ),
        "order": _join_nonempty(
            *(entry["name"] for field in _STATUS_LISTS for entry in current.get(field, ()))
        ),
    }
    observed["conditions"] = str(len(current.get("conditions", ())))
    for condition in current.get("conditions", ()):
        observed[condition["type"]] = _join_nonempty(
            condition["status"], condition.get("reason"), condition.get("message")
        )
    for field in _STATUS_LISTS:
        for entry in current.get(field, ()):
            name = entry["name"]
            flags = (flag for flag in ("started", "ready") if entry.get(flag))
            observed[f"{name}.state"] = _join_nonempty(_format_container_state(entry["state"]), *flags)
            observed[f"{name}.lastState"] = _format_container_state(entry.get("lastState") or {})
            observed[f"{name}.restartCount"] = str(entry["restartCount"])
    return {key: mask_variable_parts(text) for key, text in observed.items() if text not in ("", "True", "0")}


def normalized_runtime_config(record: PodRecord) -> dict[str, str]:
    """Returns the fields of the latest sandbox and container configurations, and the pod's /etc/hosts."""
    observed: dict[str, Any] = {"hosts": record.hosts_file, "handler": record.runtime_handler}
    if record.sandbox_config is not None:
        observed["sandbox"] = MessageToDict(record.sandbox_config)
        observed["sandbox"].get("dnsConfig", {}).get("options", []).sort()
    for name, container_config in record.container_configs.items():
        fields = observed[name] = MessageToDict(container_config)
        fields["envs"] = {variable.key: variable.value.decode() for variable in container_config.envs}
        fields["mounts"] = {mount["containerPath"]: mount for mount in fields.get("mounts", ())}
        if ports := fields["annotations"].get(_PORTS):
            fields["annotations"][_PORTS] = json.dumps(json.loads(ports), sort_keys=True)
        # These depend on the machine that runs the test.
        for machine_specific in ("hugepageLimits", "oomScoreAdj", "unified", "memorySwapLimitInBytes"):
            fields["linux"]["resources"].pop(machine_specific, None)
        security = fields["linux"]["securityContext"]
        security["maskedPaths"] = [path for path in security.get("maskedPaths", ()) if "/cpu/" not in path]
    # Runtimes treat a missing user namespace option as the node's namespace.
    return {
        key: text
        for key, text in _flatten(observed, "config")
        if (key[-18:], text) != ("usernsOptions.mode", "NODE")
    }


def normalized_volume(record: PodRecord, claim: dict[str, Any], node: dict[str, Any]) -> dict[str, str]:
    """Returns the first request of each CSI call, the PVC's status, and whether the Node lists the volume."""
    status = claim.get("status") or {}
    in_use = (node.get("status") or {}).get("volumesInUse") or ()
    observed = {
        "claim": _join_nonempty(
            (status.get("capacity") or {}).get("storage"),
            (status.get("allocatedResourceStatuses") or {}).get("storage"),
            *sorted(condition["type"] for condition in status.get("conditions", ())),
        ),
        "inUse": _join_nonempty(*(name for name in in_use if name.endswith(f"^{record.scenario.name}"))),
    }
    for call, request in record.csi_requests.items():
        observed[call] = mask_variable_parts(json.dumps(MessageToDict(request), sort_keys=True))
    return observed


def _flatten(value: Any, path: str) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, child in value.items():
            yield from _flatten(child, f"{path}.{key}")
    elif value:
        yield path, mask_variable_parts(str(value))


def _format_container_state(state: dict[str, Any]) -> str:
    for name, details in state.items():
        return _join_nonempty(name, details.get("reason"), details.get("exitCode"), details.get("message"))
    return ""


def _join_nonempty(*values: object) -> str:
    return " ".join(str(value) for value in values if value is not None and value != "")


def mask_variable_parts(text: str) -> str:
    for pattern, placeholder in _VARIABLE:
        text = pattern.sub(placeholder, text)
    return text
