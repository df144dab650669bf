"""Computes the Node object and its status. ``status_updater`` sends them to the API server.

Source: kubernetes pkg/kubelet/kubelet_node_status.go, pkg/kubelet/nodestatus/setters.go.
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

from control_plane import KUBERNETES_VERSION
from control_plane.api import meta, v1
from control_plane.node.kubelet import machine as machines
from control_plane.node.kubelet.node.node_capacity import (
    allocatable,
    compute_capacity,
)
from control_plane.node.kubelet.node.node_status_input import Image as Image
from control_plane.node.kubelet.node.node_status_input import NodeStatusInput as NodeStatusInput
lazy from control_plane.node.kubelet.cri.proto import api_pb2 as cri  # `kubeforge-dev` has no protobuf.

VERSION: Final = KUBERNETES_VERSION
#: Features that the oldest kubelet within the version skew may lack (KEP-5328).
DECLARED_FEATURES: Final = (
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
)
#: The conditions that the kubelet reports. Others belong to components such as the node problem detector.
OWN_CONDITIONS: Final = frozenset({"MemoryPressure", "DiskPressure", "PIDPressure", "Ready"})
_MAX_LABEL: Final = 63
_HEARTBEAT_FIELDS: Final = ("lastHeartbeatTime",)


_PRESSURES: Final = (
    ("MemoryPressure", "KubeletHasInsufficientMemory", "KubeletHasSufficientMemory", "memory available"),
    ("DiskPressure", "KubeletHasDiskPressure", "KubeletHasNoDiskPressure", "disk pressure"),
    ("PIDPressure", "KubeletHasInsufficientPID", "KubeletHasSufficientPID", "PID available"),
)
_PRESSURE_TEXT: Final = {
    "MemoryPressure": (
        "kubelet has insufficient memory available",
        "kubelet has sufficient memory available",
    ),
    "DiskPressure": ("kubelet has disk pressure", "kubelet has no disk pressure"),
    "PIDPressure": ("kubelet has insufficient PID available", "kubelet has sufficient PID available"),
}


def build_node_status(inputs: NodeStatusInput) -> v1.NodeStatus:
    addresses: list[v1.NodeAddress] = [
        {"type": "InternalIP", "address": address} for address in inputs.addresses
    ]
    addresses.append({"type": "Hostname", "address": inputs.hostname})
    machine = inputs.machine
    result: v1.NodeStatus = {
        "addresses": addresses,
        "capacity": compute_capacity(inputs),
        "allocatable": allocatable(inputs),
        "conditions": conditions(inputs),
        "daemonEndpoints": {"kubeletEndpoint": {"Port": inputs.port}},
        "nodeInfo": {
            "machineID": machine.machine_id,
            "systemUUID": machine.system_uuid,
            "bootID": machine.boot_id,
            "kernelVersion": machine.kernel,
            "osImage": machine.os_image,
            "containerRuntimeVersion": inputs.runtime_version,
            "kubeletVersion": inputs.kubelet_version,
            "kubeProxyVersion": "",
            "operatingSystem": "linux",
            "architecture": machine.architecture,
            "runningInUserNamespace": machine.in_user_namespace,
        },
        "images": [{"names": list(image.names), "sizeBytes": image.size} for image in inputs.images],
        "declaredFeatures": list(DECLARED_FEATURES),
        # In a patch, None removes the field.
        "volumesInUse": cast("list[str]", list(inputs.volumes_in_use) or None),
    }
    if machine.swap:  # Upstream's API server rejects a capacity of 0.
        result["nodeInfo"]["swap"] = {"capacity": machine.swap}
    result["features"] = {"supplementalGroupsPolicy": inputs.strict_groups}
    if inputs.runtime_handlers:
        result["runtimeHandlers"] = list(inputs.runtime_handlers)
    return result


def build_runtime_handlers(
    features_by_name: Mapping[str, cri.RuntimeHandlerFeatures],
) -> tuple[v1.NodeRuntimeHandler, ...]:
    """Converts the runtime handlers' features. The default handler has an empty name."""
    return tuple(
        {
            "name": name,
            "features": {
                "recursiveReadOnlyMounts": features.recursive_read_only_mounts,
                "userNamespaces": features.user_namespaces,
            },
        }
        for name, features in sorted(features_by_name.items())
    )


def conditions(inputs: NodeStatusInput) -> list[v1.NodeCondition]:
    desired_conditions: list[v1.NodeCondition] = []
    for condition_type, pressure_reason, ok_reason, _ in _PRESSURES:
        under_pressure = inputs.pressure.get(condition_type, False)
        desired_conditions.append(
            {
                "type": condition_type,
                "status": "True" if under_pressure else "False",
                "reason": pressure_reason if under_pressure else ok_reason,
                "message": _PRESSURE_TEXT[condition_type][0 if under_pressure else 1],
            }
        )
    problems = list(inputs.ready_problems)
    desired_conditions.append(
        {
            "type": "Ready",
            "status": "False" if problems else "True",
            "reason": "KubeletNotReady" if problems else "KubeletReady",
            "message": _problem_text(problems) if problems else "kubelet is posting ready status",
        }
    )
    timestamp = meta.format_time(inputs.now)
    previous_conditions = {condition["type"]: condition for condition in inputs.old_conditions}
    result: list[v1.NodeCondition] = []
    for condition in desired_conditions:
        old_condition = previous_conditions.pop(condition["type"], None)
        is_unchanged = old_condition is not None and old_condition.get("status") == condition["status"]
        transition_time = (
            old_condition.get("lastTransitionTime") or timestamp
            if is_unchanged and old_condition is not None
            else timestamp
        )
        result.append({**condition, "lastHeartbeatTime": timestamp, "lastTransitionTime": transition_time})
    return [*previous_conditions.values(), *result]


def _problem_text(problems: Sequence[str]) -> str:
    return problems[0] if len(problems) == 1 else f"[{', '.join(problems)}]"


def has_status_changed(old: v1.NodeStatus, new: v1.NodeStatus) -> bool:
    """Whether anything but heartbeats differs."""

    def without_heartbeats(value: v1.NodeStatus) -> Any:
        conditions_ = [
            {key: item for key, item in condition.items() if key not in _HEARTBEAT_FIELDS}
            for condition in sorted(value.get("conditions") or (), key=lambda condition: condition["type"])
        ]
        fields = {key: item for key, item in value.items() if key in new and key != "conditions"}
        return fields, conditions_

    return not meta.is_equivalent(without_heartbeats(old), without_heartbeats(new))


def hostname_label(name: str) -> str:
    """Shortens a node name (up to 253 characters) to a unique hostname label (up to 63)."""
    if len(name) <= _MAX_LABEL:
        return name
    digest = hashlib.sha256(name.encode()).hexdigest()[:8]
    return f"{name[: _MAX_LABEL - 9].rstrip('-.')}-{digest}"


def default_labels(machine: machines.Machine, hostname: str) -> dict[str, str]:
    return {
        "beta.kubernetes.io/arch": machine.architecture,
        "beta.kubernetes.io/os": "linux",
        "kubernetes.io/arch": machine.architecture,
        "kubernetes.io/os": "linux",
        "kubernetes.io/hostname": hostname_label(hostname),
    }


def build_node_object(
    inputs: NodeStatusInput,
    labels: Mapping[str, str],
    taints: Sequence[v1.Taint],
    annotations: Mapping[str, str],
) -> v1.Node:
    """Builds the Node object to register."""
    base_labels = default_labels(inputs.machine, inputs.hostname)
    all_taints = [taint.copy() for taint in taints]
    if inputs.external_cloud:
        all_taints.append(
            {"key": "node.cloudprovider.kubernetes.io/uninitialized", "value": "true", "effect": "NoSchedule"}
        )
    spec: v1.NodeSpec = {"taints": all_taints} if all_taints else {}
    if inputs.provider_id:
        spec["providerID"] = inputs.provider_id
    node: v1.Node = {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": inputs.name, "labels": {**base_labels, **labels}},
        "spec": spec,
        "status": build_node_status(inputs),
    }
    if not inputs.volumes_in_use:
        del node["status"]["volumesInUse"]
    if annotations:
        node["metadata"]["annotations"] = dict(annotations)
    return node
