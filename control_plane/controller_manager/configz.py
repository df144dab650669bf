"""Renders the controller manager's flags for /configz in upstream's configuration format.

Source: k8s.io/kube-controller-manager/config/v1alpha1/types.go, cmd/kube-controller-manager/app/options.
"""

from typing import Any, Final

from control_plane.api.meta import Object
from control_plane.component_base.flags import Values
from control_plane.controller_manager.lifecycle.garbage_graph import IGNORED
from control_plane.controller_manager.options import selected_controllers

_GROUP: Final = "kubecontrollermanager.config.k8s.io"


def _signer_config_template(name: str) -> dict[str, str]:
    return {
        "CertFile": f"--cluster-signing-{name}-cert-file",
        "KeyFile": f"--cluster-signing-{name}-key-file",
    }


#: A string that starts with ``--`` is replaced by that flag's value. Other values are literal.
_GENERIC: Final = {
    "Port": 0,
    "Address": "0.0.0.0",
    "MinResyncPeriod": "--min-resync-period",
    "ClientConnection": {
        "kubeconfig": "--kubeconfig",
        "acceptContentTypes": "",
        "contentType": "--kube-api-content-type",
        "qps": "--kube-api-qps",
        "burst": "--kube-api-burst",
    },
    "ControllerStartInterval": "--controller-start-interval",
    "LeaderElection": {
        "leaderElect": "--leader-elect",
        "leaseDuration": "--leader-elect-lease-duration",
        "renewDeadline": "--leader-elect-renew-deadline",
        "retryPeriod": "--leader-elect-retry-period",
        "resourceLock": "--leader-elect-resource-lock",
        "resourceName": "--leader-elect-resource-name",
        "resourceNamespace": "--leader-elect-resource-namespace",
    },
    "Debugging": {"enableProfiling": "--profiling", "enableContentionProfiling": "--contention-profiling"},
    "LeaderMigrationEnabled": "--enable-leader-migration",
    "LeaderMigration": {"leaderName": "", "resourceLock": "", "controllerLeaders": None},
}
_CLOUD: Final = {
    "CloudProvider": {"Name": "--cloud-provider", "CloudConfigFile": "--cloud-config"},
    "ExternalCloudVolumePlugin": "--external-cloud-volume-plugin",
    "UseServiceAccountCredentials": "--use-service-account-credentials",
    "AllowUntaggedCloud": "--allow-untagged-cloud",
    "RouteReconciliationPeriod": "--route-reconciliation-period",
    "ClusterName": "--cluster-name",
    "ClusterCIDR": "--cluster-cidr",
    "AllocateNodeCIDRs": "--allocate-node-cidrs",
    "CIDRAllocatorType": "--cidr-allocator-type",
    "ConfigureCloudRoutes": "--configure-cloud-routes",
    "NodeSyncPeriod": "--node-sync-period",
}
_VOLUMES: Final = {
    "PVClaimBinderSyncPeriod": "--pvclaimbinder-sync-period",
    "VolumeConfiguration": {
        "EnableHostPathProvisioning": "--enable-hostpath-provisioner",
        "EnableDynamicProvisioning": "--enable-dynamic-provisioning",
        "PersistentVolumeRecyclerConfiguration": {
            "MaximumRetry": 3,
            "MinimumTimeoutNFS": "--pv-recycler-minimum-timeout-nfs",
            "PodTemplateFilePathNFS": "--pv-recycler-pod-template-filepath-nfs",
            "IncrementTimeoutNFS": "--pv-recycler-increment-timeout-nfs",
            "PodTemplateFilePathHostPath": "--pv-recycler-pod-template-filepath-hostpath",
            "MinimumTimeoutHostPath": "--pv-recycler-minimum-timeout-hostpath",
            "IncrementTimeoutHostPath": "--pv-recycler-timeout-increment-hostpath",
        },
        "FlexVolumePluginDir": "--flex-volume-plugin-dir",
    },
}
_CONTROLLERS: Final = {
    "AttachDetachController": {
        "DisableAttachDetachReconcilerSync": "--disable-attach-detach-reconcile-sync",
        "ReconcilerSyncLoopPeriod": "--attach-detach-reconcile-sync-period",
        "disableForceDetachOnTimeout": "--disable-force-detach-on-timeout",
    },
    "CSRSigningController": {
        "ClusterSigningCertFile": "--cluster-signing-cert-file",
        "ClusterSigningKeyFile": "--cluster-signing-key-file",
        "KubeletServingSignerConfiguration": _signer_config_template("kubelet-serving"),
        "KubeletClientSignerConfiguration": _signer_config_template("kubelet-client"),
        "KubeAPIServerClientSignerConfiguration": _signer_config_template("kube-apiserver-client"),
        "LegacyUnknownSignerConfiguration": _signer_config_template("legacy-unknown"),
        "ClusterSigningDuration": "--cluster-signing-duration",
    },
    "DaemonSetController": {"ConcurrentDaemonSetSyncs": "--concurrent-daemonset-syncs"},
    "DeploymentController": {"ConcurrentDeploymentSyncs": "--concurrent-deployment-syncs"},
    "DisruptionController": {"ConcurrentDisruptionSyncs": "--concurrent-disruption-syncs"},
    "StatefulSetController": {"ConcurrentStatefulSetSyncs": "--concurrent-statefulset-syncs"},
    "DeprecatedController": {},
    "EndpointController": {
        "ConcurrentEndpointSyncs": "--concurrent-endpoint-syncs",
        "EndpointUpdatesBatchPeriod": "--endpoint-updates-batch-period",
    },
    "EndpointSliceController": {
        "ConcurrentServiceEndpointSyncs": "--concurrent-service-endpoint-syncs",
        "MaxEndpointsPerSlice": "--max-endpoints-per-slice",
        "EndpointUpdatesBatchPeriod": "--endpointslice-updates-batch-period",
    },
    "EndpointSliceMirroringController": {
        "MirroringConcurrentServiceEndpointSyncs": "--mirroring-concurrent-service-endpoint-syncs",
        "MirroringMaxEndpointsPerSubset": "--mirroring-max-endpoints-per-subset",
        "MirroringEndpointUpdatesBatchPeriod": "--mirroring-endpointslice-updates-batch-period",
    },
    "EphemeralVolumeController": {"ConcurrentEphemeralVolumeSyncs": "--concurrent-ephemeralvolume-syncs"},
    "GarbageCollectorController": {
        "EnableGarbageCollector": "--enable-garbage-collector",
        "ConcurrentGCSyncs": "--concurrent-gc-syncs",
        "GCIgnoredResources": [{"Group": group, "Resource": name} for group, name in sorted(IGNORED)],
    },
    "HPAController": {
        "ConcurrentHorizontalPodAutoscalerSyncs": "--concurrent-horizontal-pod-autoscaler-syncs",
        "HorizontalPodAutoscalerSyncPeriod": "--horizontal-pod-autoscaler-sync-period",
        "HorizontalPodAutoscalerDownscaleStabilizationWindow": (
            "--horizontal-pod-autoscaler-downscale-stabilization"
        ),
        "HorizontalPodAutoscalerTolerance": "--horizontal-pod-autoscaler-tolerance",
        "HorizontalPodAutoscalerCPUInitializationPeriod": (
            "--horizontal-pod-autoscaler-cpu-initialization-period"
        ),
        "HorizontalPodAutoscalerInitialReadinessDelay": "--horizontal-pod-autoscaler-initial-readiness-delay",
    },
    "JobController": {"ConcurrentJobSyncs": "--concurrent-job-syncs"},
    "CronJobController": {"ConcurrentCronJobSyncs": "--concurrent-cron-job-syncs"},
    "LegacySATokenCleaner": {"CleanUpPeriod": "--legacy-service-account-token-clean-up-period"},
    "NamespaceController": {
        "NamespaceSyncPeriod": "--namespace-sync-period",
        "ConcurrentNamespaceSyncs": "--concurrent-namespace-syncs",
    },
    "NodeIPAMController": {
        "NodeCIDRMaskSize": "--node-cidr-mask-size",
        "NodeCIDRMaskSizeIPv4": "--node-cidr-mask-size-ipv4",
        "NodeCIDRMaskSizeIPv6": "--node-cidr-mask-size-ipv6",
    },
    "NodeLifecycleController": {
        "NodeEvictionRate": "--node-eviction-rate",
        "SecondaryNodeEvictionRate": "--secondary-node-eviction-rate",
        "NodeStartupGracePeriod": "--node-startup-grace-period",
        "NodeMonitorGracePeriod": "--node-monitor-grace-period",
        "PodEvictionTimeout": "0s",
        "LargeClusterSizeThreshold": "--large-cluster-size-threshold",
        "UnhealthyZoneThreshold": "--unhealthy-zone-threshold",
        "NodeMonitorPeriod": "--node-monitor-period",
    },
    "PersistentVolumeBinderController": _VOLUMES,
    "PodGCController": {"TerminatedPodGCThreshold": "--terminated-pod-gc-threshold"},
    "ReplicaSetController": {"ConcurrentRSSyncs": "--concurrent-replicaset-syncs"},
    "ReplicationController": {"ConcurrentRCSyncs": "--concurrent-rc-syncs"},
    "ResourceQuotaController": {
        "ResourceQuotaSyncPeriod": "--resource-quota-sync-period",
        "ConcurrentResourceQuotaSyncs": "--concurrent-resource-quota-syncs",
    },
    "SAController": {
        "ServiceAccountKeyFile": "--service-account-private-key-file",
        "ConcurrentSATokenSyncs": "--concurrent-serviceaccount-token-syncs",
        "RootCAFile": "--root-ca-file",
    },
    "ServiceController": {"ConcurrentServiceSyncs": "--concurrent-service-syncs"},
    "TTLAfterFinishedController": {"ConcurrentTTLSyncs": "--concurrent-ttl-after-finished-syncs"},
    "ValidatingAdmissionPolicyStatusController": {
        "ConcurrentPolicySyncs": "--concurrent-validating-admission-policy-status-syncs"
    },
    "DeviceTaintEvictionController": {"ConcurrentSyncs": "--concurrent-device-taint-eviction-syncs"},
    "ResourceClaimController": {"ConcurrentSyncs": "--concurrent-resourceclaim-syncs"},
}


def render(values: Values) -> Object:
    """Returns the body of /configz.

    Raises: UsageError for an unknown controller name.
    """
    config_template = {"Generic": _GENERIC, "KubeCloudShared": _CLOUD, **_CONTROLLERS}
    config: Object = {
        name: _substitute_flag_values(template, values) for name, template in config_template.items()
    }
    config["Generic"]["Controllers"] = list(selected_controllers(values))
    primary_range, _, secondary_range = values.get_string("service-cluster-ip-range").partition(",")
    config["NodeIPAMController"] |= {"ServiceCIDR": primary_range, "SecondaryServiceCIDR": secondary_range}
    type_meta = {"kind": "KubeControllerManagerConfiguration", "apiVersion": f"{_GROUP}/v1alpha1"}
    return {_GROUP: {**type_meta, **config}}


def _substitute_flag_values(config_template: Any, values: Values) -> Any:
    if isinstance(config_template, dict):
        return {name: _substitute_flag_values(template, values) for name, template in config_template.items()}
    if isinstance(config_template, str) and config_template.startswith("--"):
        return values.config_value(config_template.removeprefix("--"))
    return config_template
