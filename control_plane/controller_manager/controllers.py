"""The registry of controllers, under upstream's names and in the order they are built.

The garbage collector comes last so that it can reuse the other controllers' informers. It adds metadata-only
informers for the remaining resources.

Source: k8s.io/kubernetes/cmd/kube-controller-manager/names.
"""

from collections.abc import Awaitable, Callable

import msgspec

from control_plane.api.resources import REPLICA_SETS, REPLICATION_CONTROLLERS
from control_plane.controller_manager.access.bootstrap_tokens import BootstrapSigner, TokenCleaner
from control_plane.controller_manager.access.cluster_roles import ClusterRoleAggregationController
from control_plane.controller_manager.access.csr_approver import CsrApprover
from control_plane.controller_manager.access.csr_cleaner import CsrCleaner
from control_plane.controller_manager.access.csr_signer import CsrSigner
from control_plane.controller_manager.access.legacy_token_cleaner import LegacyTokenCleaner
from control_plane.controller_manager.access.pod_certificate_cleaner import PodCertificateRequestCleaner
from control_plane.controller_manager.access.root_ca_publisher import RootCaPublisher
from control_plane.controller_manager.access.service_accounts import ServiceAccountsController
from control_plane.controller_manager.access.token_secrets import TokensController
from control_plane.controller_manager.access.trust_bundle_publisher import ServingBundlePublisher
from control_plane.controller_manager.autoscaling.controller import HorizontalPodAutoscalerController
from control_plane.controller_manager.context import ControllerContext, Factory, Options
from control_plane.controller_manager.lifecycle.backup_metrics import BackupMetrics
from control_plane.controller_manager.lifecycle.garbage_collector import GarbageCollector
from control_plane.controller_manager.lifecycle.namespace import NamespaceController
from control_plane.controller_manager.lifecycle.pod_gc import PodGcController
from control_plane.controller_manager.lifecycle.pod_groups import PodGroupProtectionController
from control_plane.controller_manager.lifecycle.ttl_after_finished import TtlAfterFinishedController
from control_plane.controller_manager.node.device_taints import DeviceTaintEvictionController
from control_plane.controller_manager.node.ipam import NodeIpamController
from control_plane.controller_manager.node.lifecycle import NodeLifecycleController
from control_plane.controller_manager.node.taint_eviction import TaintEvictionController
from control_plane.controller_manager.node.ttl import TtlController
from control_plane.controller_manager.policy.admission_policies import AdmissionPolicyStatusController
from control_plane.controller_manager.policy.disruption import DisruptionController
from control_plane.controller_manager.service.cidrs import ServiceCidrController
from control_plane.controller_manager.service.endpoint_slices import EndpointSliceController
from control_plane.controller_manager.service.endpoints import EndpointsController
from control_plane.controller_manager.service.gateway_api_controller import GatewayApiController
from control_plane.controller_manager.service.ingress_controller import IngressController
from control_plane.controller_manager.service.mirroring import EndpointSliceMirroringController
from control_plane.controller_manager.service.pending_load_balancers import PendingLoadBalancerController
from control_plane.controller_manager.snapshot.controller import SnapshotController
from control_plane.controller_manager.volume.attach_detach import AttachDetachController
from control_plane.controller_manager.volume.binder import VolumeBinder
from control_plane.controller_manager.volume.clone_node_selection import PlacementController
from control_plane.controller_manager.volume.ephemeral import EphemeralVolumeController
from control_plane.controller_manager.volume.expander import VolumeExpander
from control_plane.controller_manager.volume.protection import (
    AttributesClassProtectionController,
    ClaimProtectionController,
    VolumeProtectionController,
)
from control_plane.controller_manager.workload.cronjob import CronJobController
from control_plane.controller_manager.workload.daemonset import DaemonSetController
from control_plane.controller_manager.workload.deployment import DeploymentController
from control_plane.controller_manager.workload.job import JobController
from control_plane.controller_manager.workload.replicaset import ReplicaSetController
from control_plane.controller_manager.workload.resource_claims import ResourceClaimController
from control_plane.controller_manager.workload.statefulset import StatefulSetController
lazy from control_plane.controller_manager.selinux.controller import SELinuxWarnings


def _create_replica_set_controller(context: ControllerContext) -> ReplicaSetController:
    return ReplicaSetController(context, REPLICA_SETS, "replicaset-controller")


def _create_replication_controller(context: ControllerContext) -> ReplicaSetController:
    return ReplicaSetController(context, REPLICATION_CONTROLLERS, "replication-controller")


def _create_selinux_warning_controller(context: ControllerContext) -> Callable[[], Awaitable[None]]:
    return SELinuxWarnings(context).run


class Entry(msgspec.Struct, frozen=True):
    """A controller's factory and the service account it acts under (empty: the process's own identity)."""

    account: str
    build: Factory


CONTROLLERS: dict[str, Entry] = {
    "serviceaccount-controller": Entry(
        "service-account-controller", lambda context: ServiceAccountsController(context).run
    ),
    "namespace-controller": Entry("namespace-controller", lambda context: NamespaceController(context).run),
    "replicaset-controller": Entry(
        "replicaset-controller", lambda context: _create_replica_set_controller(context).run
    ),
    "replicationcontroller-controller": Entry(
        "replication-controller", lambda context: _create_replication_controller(context).run
    ),
    "deployment-controller": Entry(
        "deployment-controller", lambda context: DeploymentController(context).run
    ),
    "daemonset-controller": Entry("daemon-set-controller", lambda context: DaemonSetController(context).run),
    "statefulset-controller": Entry(
        "statefulset-controller", lambda context: StatefulSetController(context).run
    ),
    "job-controller": Entry("job-controller", lambda context: JobController(context).run),
    "cronjob-controller": Entry("cronjob-controller", lambda context: CronJobController(context).run),
    "ttl-after-finished-controller": Entry(
        "ttl-after-finished-controller", lambda context: TtlAfterFinishedController(context).run
    ),
    "endpoints-controller": Entry("endpoint-controller", lambda context: EndpointsController(context).run),
    "endpointslice-controller": Entry(
        "endpointslice-controller", lambda context: EndpointSliceController(context).run
    ),
    "endpointslice-mirroring-controller": Entry(
        "endpointslicemirroring-controller", lambda context: EndpointSliceMirroringController(context).run
    ),
    "service-cidr-controller": Entry(
        "service-cidrs-controller", lambda context: ServiceCidrController(context).run
    ),
    "node-ipam-controller": Entry("node-controller", lambda context: NodeIpamController(context).run),
    "node-lifecycle-controller": Entry(
        "node-controller", lambda context: NodeLifecycleController(context).run
    ),
    "taint-eviction-controller": Entry(
        "node-controller", lambda context: TaintEvictionController(context).run
    ),
    "pod-garbage-collector-controller": Entry(
        "pod-garbage-collector", lambda context: PodGcController(context).run
    ),
    "certificatesigningrequest-approving-controller": Entry(
        "certificate-controller", lambda context: CsrApprover(context).run
    ),
    "certificatesigningrequest-signing-controller": Entry(
        "certificate-controller", lambda context: CsrSigner(context).run
    ),
    "certificatesigningrequest-cleaner-controller": Entry(
        "certificate-controller", lambda context: CsrCleaner(context).run
    ),
    "podcertificaterequest-cleaner-controller": Entry(
        "podcertificaterequestcleaner", lambda context: PodCertificateRequestCleaner(context).run
    ),
    "kube-apiserver-serving-clustertrustbundle-publisher-controller": Entry(
        "kube-apiserver-serving-clustertrustbundle-publisher",
        lambda context: ServingBundlePublisher(context).run,
    ),
    "root-ca-certificate-publisher-controller": Entry(
        "root-ca-cert-publisher", lambda context: RootCaPublisher(context).run
    ),
    "disruption-controller": Entry(
        "disruption-controller", lambda context: DisruptionController(context).run
    ),
    "validatingadmissionpolicy-status-controller": Entry(
        "validatingadmissionpolicy-status-controller",
        lambda context: AdmissionPolicyStatusController(context).run,
    ),
    "backup-metrics-controller": Entry("", lambda context: BackupMetrics(context).run),  # KubeForge's own
    "gateway-controller": Entry(  # KubeForge's own
        "gateway-controller", lambda context: IngressController(context).run
    ),
    "pending-load-balancer-controller": Entry(  # KubeForge's own
        "", lambda context: PendingLoadBalancerController(context).run
    ),
    "node-storage-placement-controller": Entry(  # KubeForge's own
        "node-storage-placement-controller", lambda context: PlacementController(context).run
    ),
    "volume-snapshot-controller": Entry(  # Upstream runs this as a separate Deployment.
        "volume-snapshot-controller", lambda context: SnapshotController(context).run
    ),
    "gateway-api-controller": Entry(  # KubeForge's own
        "gateway-api-controller", lambda context: GatewayApiController(context).run
    ),
    "ttl-controller": Entry("ttl-controller", lambda context: TtlController(context).run),
    "clusterrole-aggregation-controller": Entry(
        "clusterrole-aggregation-controller", lambda context: ClusterRoleAggregationController(context).run
    ),
    "serviceaccount-token-controller": Entry("", lambda context: TokensController(context).run),
    "legacy-serviceaccount-token-cleaner-controller": Entry(
        "legacy-service-account-token-cleaner", lambda context: LegacyTokenCleaner(context).run
    ),
    "persistentvolume-binder-controller": Entry(
        "persistent-volume-binder", lambda context: VolumeBinder(context).run
    ),
    "persistentvolume-attach-detach-controller": Entry(
        "attachdetach-controller", lambda context: AttachDetachController(context).run
    ),
    "persistentvolumeclaim-protection-controller": Entry(
        "pvc-protection-controller", lambda context: ClaimProtectionController(context).run
    ),
    "persistentvolume-protection-controller": Entry(
        "pv-protection-controller", lambda context: VolumeProtectionController(context).run
    ),
    "persistentvolume-expander-controller": Entry(
        "expand-controller", lambda context: VolumeExpander(context).run
    ),
    "volumeattributesclass-protection-controller": Entry(
        "volumeattributesclass-protection-controller",
        lambda context: AttributesClassProtectionController(context).run,
    ),
    "ephemeral-volume-controller": Entry(
        "ephemeral-volume-controller", lambda context: EphemeralVolumeController(context).run
    ),
    "resourceclaim-controller": Entry(
        "resource-claim-controller", lambda context: ResourceClaimController(context).run
    ),
    "device-taint-eviction-controller": Entry(
        "device-taint-eviction-controller", lambda context: DeviceTaintEvictionController(context).run
    ),
    "bootstrap-signer-controller": Entry("bootstrap-signer", lambda context: BootstrapSigner(context).run),
    "token-cleaner-controller": Entry("token-cleaner", lambda context: TokenCleaner(context).run),
    "podgroup-protection-controller": Entry(
        "podgroup-protection-controller", lambda context: PodGroupProtectionController(context).run
    ),
    "horizontal-pod-autoscaler-controller": Entry(
        "horizontal-pod-autoscaler", lambda context: HorizontalPodAutoscalerController(context).run
    ),
    "selinux-warning-controller": Entry("selinux-warning-controller", _create_selinux_warning_controller),
    "garbage-collector-controller": Entry(
        "generic-garbage-collector", lambda context: GarbageCollector(context).run
    ),
}

#: Controllers that ``*`` does not include, so they must be enabled by name.
OFF_BY_DEFAULT = frozenset(
    {"bootstrap-signer-controller", "token-cleaner-controller", "selinux-warning-controller"}
)

#: Upstream controllers that are not implemented here. They can be disabled but not enabled.
UNSUPPORTED_CONTROLLERS = frozenset(
    {
        # The API server updates ResourceQuota status itself, next to quota admission.
        "resourcequota-controller",
        "service-lb-controller",
        "node-route-controller",
        "cloud-node-lifecycle-controller",
        "storage-version-migrator-controller",
        "storageversion-garbage-collector-controller",
    }
)

_PUBLISHERS = (
    "root-ca-certificate-publisher-controller",
    "kube-apiserver-serving-clustertrustbundle-publisher-controller",
)

#: Names from before Kubernetes 1.28, which runbooks and kubeadm still use.
ALIASES = {
    "serviceaccount-token": "serviceaccount-token-controller",
    "endpoint": "endpoints-controller",
    "endpointslice": "endpointslice-controller",
    "endpointslicemirroring": "endpointslice-mirroring-controller",
    "replicationcontroller": "replicationcontroller-controller",
    "podgc": "pod-garbage-collector-controller",
    "resourcequota": "resourcequota-controller",
    "namespace": "namespace-controller",
    "serviceaccount": "serviceaccount-controller",
    "garbagecollector": "garbage-collector-controller",
    "daemonset": "daemonset-controller",
    "job": "job-controller",
    "deployment": "deployment-controller",
    "replicaset": "replicaset-controller",
    "horizontalpodautoscaling": "horizontal-pod-autoscaler-controller",
    "disruption": "disruption-controller",
    "statefulset": "statefulset-controller",
    "cronjob": "cronjob-controller",
    "csrsigning": "certificatesigningrequest-signing-controller",
    "csrapproving": "certificatesigningrequest-approving-controller",
    "csrcleaner": "certificatesigningrequest-cleaner-controller",
    "ttl": "ttl-controller",
    "bootstrapsigner": "bootstrap-signer-controller",
    "tokencleaner": "token-cleaner-controller",
    "nodeipam": "node-ipam-controller",
    "nodelifecycle": "node-lifecycle-controller",
    "route": "node-route-controller",
    "service": "service-lb-controller",
    "cloud-node-lifecycle": "cloud-node-lifecycle-controller",
    "persistentvolume-binder": "persistentvolume-binder-controller",
    "attachdetach": "persistentvolume-attach-detach-controller",
    "persistentvolume-expander": "persistentvolume-expander-controller",
    "clusterrole-aggregation": "clusterrole-aggregation-controller",
    "pvc-protection": "persistentvolumeclaim-protection-controller",
    "pv-protection": "persistentvolume-protection-controller",
    "ttl-after-finished": "ttl-after-finished-controller",
    "root-ca-cert-publisher": "root-ca-certificate-publisher-controller",
    "ephemeral-volume": "ephemeral-volume-controller",
    "resource-claim-controller": "resourceclaim-controller",
    "svm": "storage-version-migrator-controller",
    "legacy-service-account-token-cleaner": "legacy-serviceaccount-token-cleaner-controller",
}


def is_enabled(name: str, selection: tuple[str, ...]) -> bool:
    """Evaluates ``--controllers``: ``*`` enables the defaults, ``foo`` enables and ``-foo`` disables."""
    if f"-{name}" in selection:
        return False
    return name in selection or ("*" in selection and name not in OFF_BY_DEFAULT)


def cannot_start_reason(name: str, options: Options) -> str:
    """Returns why a controller cannot run with these options, or an empty string."""
    if name == "node-ipam-controller" and not (options.allocate_node_cidrs and options.cluster_cidr):
        return "--allocate-node-cidrs is not set"
    if name == "certificatesigningrequest-signing-controller" and not (
        options.cluster_signing_cert_file or options.signers
    ):
        return "--cluster-signing-cert-file is not set"
    if name == "podgroup-protection-controller" and not options.generic_workload:
        return "the GenericWorkload feature gate is not enabled"
    if name == "serviceaccount-token-controller" and not options.service_account_private_key_file:
        return "--service-account-private-key-file is not set"
    if name == "legacy-serviceaccount-token-cleaner-controller" and options.legacy_token_clean_up_period <= 0:
        return "--legacy-service-account-token-clean-up-period is not positive"
    if name in _PUBLISHERS and not (options.root_ca_file or options.kubeconfig_ca):
        return "--root-ca-file is not set, and the kubeconfig has no CA"
    return ""
