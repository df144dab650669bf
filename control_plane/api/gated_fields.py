"""The fields of disabled feature gates, which are type-checked and then silently dropped.

They are listed by definition, without the `io.k8s.api.` prefix. A field is kept once its gate is on by
default or is passed to `enable_gates`.

Source: kubernetes/kubernetes pkg/features/kube_features.go (1.37), the strategies' dropDisabledFields.
"""

from collections.abc import Iterable
from functools import cache
from typing import Final

_PREFIX: Final = "io.k8s.api."
_FIELDS_BY_GATE: Final[dict[str, dict[str, str]]] = {
    "AtomicWriteVolumeUserFields": {
        "core.v1.ClusterTrustBundleProjection": "user",
        "core.v1.ConfigMapVolumeSource": "defaultUser",
        "core.v1.DownwardAPIVolumeFile": "user",
        "core.v1.DownwardAPIVolumeSource": "defaultUser",
        "core.v1.KeyToPath": "user",
        "core.v1.PodCertificateProjection": "user",
        "core.v1.ProjectedVolumeSource": "defaultUser",
        "core.v1.SecretVolumeSource": "defaultUser",
        "core.v1.ServiceAccountTokenProjection": "user",
    },
    "ContainerStopSignals": {"core.v1.Lifecycle": "stopSignal"},
    "CSIVolumeHealth": {
        "core.v1.PersistentVolumeClaimStatus": "healthStatus",
        "core.v1.PodStatus": "volumeHealth",
        "storage.v1.CSINodeStatus": "storageHealth",
    },
    "CoordinatedLeaderElection": {"coordination.v1.LeaseSpec": "strategy preferredHolder"},
    "DRADerivedAttributes": {
        "resource.v1.DeviceSubRequest": "derivedAttributes",
        "resource.v1.ExactDeviceRequest": "derivedAttributes",
    },
    "DRADeviceCompatibilityGroups": {"resource.v1.DeviceCounterConsumption": "compatibilityGroups"},
    "DRAListTypeAttributes": {"resource.v1.DeviceAttribute": "bools ints strings versions"},
    "DRANodeAllocatableResources": {
        "core.v1.PodStatus": "nodeAllocatableResourceClaimStatuses",
        "resource.v1.Device": "nodeAllocatableResources",
    },
    "DRAOptionalNodeOperations": {
        "resource.v1.DeviceRequestAllocationResult": "skipNodeOperations",
        "resource.v1.ResourceSliceSpec": "skipNodeOperations",
    },
    "DRAPartitionableDevicesType": {"resource.v1.ResourceSliceSpec": "partitionTypeAttribute"},
    "EmptyDirVolumeMode": {"core.v1.EmptyDirVolumeSource": "mode"},
    "EvictionRequestAPI": {"core.v1.PodSpec": "evictionResponders"},
    "GRPCContainerProbeTLS": {"core.v1.GRPCAction": "mode"},
    "GenericWorkload": {"core.v1.PodSpec": "schedulingGroup"},
    "H2CContainerProbe": {"core.v1.HTTPGetAction": "protocol"},
    "InPlacePodVerticalScalingSchedulerPreemption": {"core.v1.NodeSpec": "podPreemptionPolicy"},
    "CompositePodGroup": {
        "scheduling.v1beta1.PodGroupSpec": "parentCompositePodGroupName",
        "scheduling.v1beta1.WorkloadSpec": "compositePodGroupTemplates",
    },
    "DRAWorkloadResourceClaims": {
        "scheduling.v1beta1.PodGroupSpec": "resourceClaims",
        "scheduling.v1beta1.PodGroupStatus": "resourceClaimStatuses",
        "scheduling.v1beta1.PodGroupTemplate": "resourceClaims",
    },
    "PodGroupPreemptionPolicy": {
        "scheduling.v1beta1.PodGroupSpec": "preemptionPolicy",
        "scheduling.v1beta1.PodGroupTemplate": "preemptionPolicy",
    },
    "TopologyAwareWorkloadScheduling": {
        "scheduling.v1beta1.PodGroupSpec": "schedulingConstraints",
        "scheduling.v1beta1.PodGroupTemplate": "schedulingConstraints",
    },
    "VolumeBindMountOptions": {"core.v1.VolumeMount": "bindMountOptions"},
    "WorkloadWithJob": {"batch.v1.JobSpec": "scheduling"},
}

_enabled_gates: set[str] = set()


def enable_gates(gates: Iterable[str]) -> None:
    """Enables gates for this process. Call it before decoding any object."""
    _enabled_gates.update(gates)
    _disabled_fields.cache_clear()


def is_gate_enabled(gate: str) -> bool:
    """Whether `enable_gates` enabled the gate."""
    return gate in _enabled_gates


@cache
def _disabled_fields() -> frozenset[tuple[str, str]]:
    return frozenset(
        (_PREFIX + definition_name, name)
        for gate, fields in _FIELDS_BY_GATE.items()
        if gate not in _enabled_gates
        for definition_name, names in fields.items()
        for name in names.split()
    )


def is_field_disabled(definition: str, name: str) -> bool:
    """Whether the field is dropped because its gate is disabled."""
    return (definition, name) in _disabled_fields()
