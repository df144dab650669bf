"""Upstream's 1.37 feature gates with their defaults, and the validation of `--feature-gates`.

A feature that is on by default cannot be disabled, unless it is in ``NOT_IMPLEMENTED``. One that is off by
default is not implemented, unless the component lists it in ``switches``.

Source: kubernetes/pkg/features/kube_features.go, k8s.io/apiserver/pkg/features, k8s.io/client-go/features,
k8s.io/component-base/logs/api/v1/kube_features.go.
"""

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from control_plane.api import suggestions


def _parse_gate_names(text: str) -> frozenset[str]:
    return frozenset(text.split())


ON_BY_DEFAULT: Final = _parse_gate_names(
    """
APIResponseCompression APIServerIdentity APIServerTracing AggregatedDiscoveryRemoveBetaType
AllowParsingUserUIDFromCertAuth AllowServiceExternalIPs AllowUnsafeMalformedObjectDeletion
AnonymousAuthConfigurableEndpoints AnyVolumeDataSource AtomicFIFO AuthorizeNodeWithSelectors
AuthorizePodWebsocketUpgradeCreatePermission AuthorizeWithSelectors BtreeWatchCache
CPUManagerPolicyBetaOptions CPUManagerPolicyOptions CRDObservedGenerationTracking CRDValidationRatcheting
CSIServiceAccountTokenSecrets ClearingNominatedNodeNameAfterBinding ClientsAllowCARotation
ClientsAllowTLSCacheGC ClusterTrustBundle ClusterTrustBundleProjection ComponentFlagz ComponentStatusz
ConcurrentWatchObjectDecode ConsistentListFromCache ConstrainedImpersonation ContainerCheckpoint
ContainerRestartRules ContextualLogging CustomCPUCFSQuotaPeriod CustomResourceFieldSelectors DRAAdminAccess
DRAConsumableCapacity DRADeviceBindingConditions DRADeviceTaintRules DRADeviceTaints DRAExtendedResource
DRAFractionalCapacityRange DRAPartitionableDevices DRAPrioritizedList DRAResourceClaimDeviceStatus
DRAResourceClaimGranularStatusAuthorization DRASchedulerFilterTimeout DeclarativeValidation
DeclarativeValidationBeta DeploymentReplicaSetTerminatingReplicas DetectCacheInconsistency
DisableAllocatorDualWrite DisableCPUQuotaWithExclusiveCPUs DisableNodeKubeProxyVersion
DynamicResourceAllocation EnvFiles EtcdRangeStream ExcludeAdmissionWebhookVirtualResources ExecProbeTimeout
ExtendWebSocketsToKubelet ExternalServiceAccountTokenSigner GracefulNodeShutdown
GracefulNodeShutdownBasedOnPodPriority HPAConfigurableTolerance HPAGeneration HPAOptimizedSelectorStore
HPAScaleToZero HostnameOverride HugepageAwareEviction ImageMaximumGCAge ImageVolume InOrderInformers
InOrderInformersBatchProcess InPlacePodLevelResourcesVerticalScaling InPlacePodVerticalScaling
InPlacePodVerticalScalingInitContainers InformerResourceVersion JobBackoffLimitPerIndex JobManagedBy
JobPodReplacementPolicy JobSuccessPolicy KubeProxyIPVS KubeletCgroupDriverFromCRI KubeletCrashLoopBackOffMax
KubeletEnsureSecretPulledImages KubeletFineGrainedAuthz KubeletInUserNamespace KubeletPSI
KubeletPodResourcesDynamicResources KubeletPodResourcesGet KubeletPodResourcesListUseActivePods
KubeletSeparateDiskGC KubeletServiceAccountTokenForCredentialProviders KubeletTracing ListFromCacheSnapshot
LogarithmicScaleDown LoggingBetaOptions ManifestBasedAdmissionControlConfig MatchLabelKeysInPodAffinity
MatchLabelKeysInPodTopologySpread MatchLabelKeysInPodTopologySpreadSelectorMerge MaxUnavailableStatefulSet
MemoryQoS MultiCIDRServiceAllocator MutableCSINodeAllocatableCount MutablePodResourcesForSuspendedJobs
MutableSchedulingDirectivesForSuspendedJobs MutatingAdmissionPolicy NFTablesNetlink NFTablesProxyMode
NodeControllerLeaseCircuitBreaker NodeDeclaredFeatures NodeInclusionPolicyInPodTopologySpread NodeLogQuery
NodeSwap NominatedNodeNameForExpectation OpenAPIEnums OpportunisticBatching OrderedNamespaceDeletion
PLEGOnDemandRelist PersistentVolumeClaimUnusedSinceTime PodCertificateRequest PodDeletionCost
PodLevelResources PodLevelResourcesFixDefaulting PodLevelResourcesFixKubeletQOSClass PodLifecycleSleepAction
PodLifecycleSleepActionAllowZero PodObservedGenerationTracking PodReadyToStartContainersCondition
PodSchedulingReadiness PodTopologyLabelsAdmission PodsAPI PortForwardWebsockets PreferSameTrafficDistribution
PreventStaticPodAPIReferences ProcMountType RecoverVolumeExpansionFailure RecursiveReadOnlyMounts
RelaxedDNSSearchValidation RelaxedEnvironmentVariableValidation RelaxedServiceNameValidation
ReloadKubeletClientCAFile ReloadKubeletServerCertificateFile RemoteRequestHeaderUID
ResilientWatchCacheInitialization ResourceHealthStatus ResourceHealthStatusMessage
RestartAllContainersOnContainerExits RetryGenerateName RotateKubeletServerCertificate SELinuxChangePolicy
SELinuxMount SELinuxMountReadWriteOncePod SchedulerAsyncPreemption SchedulerPopFromBackoffQ
SchedulerQueueingHints SeparateTaintEvictionController ServiceAccountNodeAudienceRestriction
ServiceAccountTokenJTI ServiceAccountTokenNodeBinding ServiceAccountTokenNodeBindingValidation
ServiceAccountTokenPodNodeInfo ServiceCIDRStatusFieldWiping SidecarContainers SizeBasedListCostEstimate
StaleControllerConsistencyDaemonSet StaleControllerConsistencyHPA StaleControllerConsistencyJob
StaleControllerConsistencyReplicaSet StaleControllerConsistencyStatefulSet
StatefulSetSemanticRevisionComparison StorageCapacityScoring StorageNamespaceIndex StorageVersionHash
StorageVersionMigrator StreamingCollectionEncodingToJSON StreamingCollectionEncodingToProtobuf
StrictIPCIDRValidation StructuredAuthenticationConfiguration
StructuredAuthenticationConfigurationEgressSelector StructuredAuthenticationConfigurationJWKSMetrics
SupplementalGroupsPolicy SystemdWatchdog TokenRequestServiceAccountUIDValidation
TopologyManagerPolicyBetaOptions TopologyManagerPolicyOptions TranslateStreamCloseWebsocketRequests
UnauthenticatedHTTP2DOSMitigation UnknownVersionInteroperabilityProxy UnlockWhileProcessingFIFO
UserNamespacesSupport VolumeAttributesClass VolumeLimitScaling WatchCacheInitializationPostStartHook
WatchList WatchListClient WatchListCompression WebhookRoundTripLoadBalancing WinDSR WinOverlay
WindowsGracefulNodeShutdown
    """
)
OFF_BY_DEFAULT: Final = _parse_gate_names(
    """
APIServerWebhookAuthenticationToken APIServingWithRoutine AllAlpha AllBeta AllowDNSOnlyNodeCSR
AllowInsecureKubeletCertificateSigningRequests AllowOverwriteTerminationGracePeriodSeconds
AtomicWriteVolumeUserFields CBORServingAndStorage CPUManagerPolicyAlphaOptions CRIListStreaming
CSIVolumeHealth ChangeContainerStatusOnKubeletRestart ClientsAllowCBOR ClientsPreferCBOR
CloudControllerManagerWatchBasedRoutesReconciliation CloudControllerManagerWebhook CompositePodGroup
ConsistentListFromCacheSkipTimeoutFallback ContainerStopSignals CoordinatedLeaderElection
CrossNamespaceVolumeDataSource DRADerivedAttributes DRADeviceCompatibilityGroups DRAListTypeAttributes
DRANodeAllocatableResources DRAOptionalNodeOperations DRAPartitionableDevicesType DRAResourcePoolStatus
DRAWorkloadResourceClaims DeclarativeValidationTakeover DefaultPodSysctls EmptyDirVolumeMode EventedPLEG
EvictionRequestAPI GRPCContainerProbeTLS GenericWorkload GitRepoVolumeDriver H2CContainerProbe
ImageVolumeWithDigest InPlacePodVerticalScalingExclusiveCPUs InPlacePodVerticalScalingExclusiveMemory
InPlacePodVerticalScalingMemoryBackedVolumes InPlacePodVerticalScalingSchedulerPreemption
InterPodAffinityHostnameFastPath KMSv1 KubeProxyNFTablesLocalhostNodePorts KubeletAllocatedPodsEndpoint
KubeletRegistrationGetOnExistsOnly LocalStorageCapacityIsolationFSQuotaMonitoring LoggingAlphaOptions
MutablePVNodeAffinity NodeLifecycleConditions PodAndContainerStatsFromCRI PodGroupPreemptionPolicy
PodLevelResourceManagers PodLogsQuerySplitStreams QOSReserved ReduceDefaultCrashLoopBackOffDecay
RuntimeClassInImageCriApi SchedulerAsyncAPICalls SchedulerPreQueueingHints SeparateCacheWatchRPC
ShardedListAndWatch StatefulSetRecreateStrategy StorageVersionAPI TaintTolerationComparisonOperators
TopologyAwareWorkloadScheduling TopologyManagerPolicyAlphaOptions UserNamespacesHostNetworkSupport
VolumeBindMountOptions WindowsCPUAndMemoryAffinity WindowsHostNetwork WorkloadWithJob
    """
)
#: On by default upstream, but not implemented here. They are reported as disabled. Asking for one is logged
#: and is not an error, so existing units still start. docs/compatibility.md describes each.
NOT_IMPLEMENTED: Final = _parse_gate_names(
    """
AggregatedDiscoveryRemoveBetaType ClientsAllowCARotation EtcdRangeStream
ExtendWebSocketsToKubelet ExternalServiceAccountTokenSigner NFTablesNetlink
SizeBasedListCostEstimate StructuredAuthenticationConfigurationEgressSelector WatchListClient
WatchListCompression WinDSR WinOverlay WindowsGracefulNodeShutdown
    """
)
#: Removed gates that older units still set.
GRADUATED: Final = _parse_gate_names(
    """
AdmissionWebhookMatchConditions AggregatedDiscoveryEndpoint CSIMigrationPortworx ComponentSLIs
CronJobsScheduledAnnotation HonorPVReclaimPolicy KMSv2 LoadBalancerIPMode MemoryManager PodIndexLabel
ProbeHostPodSecurityStandards RemainingItemCount SeparateCacheWatchRPC ServerSideApply
ServerSideFieldValidation ServiceTrafficDistribution SizeMemoryBackedVolumes StatefulSetAutoDeletePVC
StrictCostEnforcementForVAP StrictCostEnforcementForWebhooks StructuredAuthorizationConfiguration
TopologyAwareHints ValidatingAdmissionPolicy WatchBookmark
    """
)
#: Features that are off by default and can be enabled. Unaffected components accept them too.
SWITCHABLE: Final = frozenset(("GenericWorkload",))
_TRUE: Final = frozenset(("1", "t", "T", "true", "TRUE", "True"))
_FALSE: Final = frozenset(("0", "f", "F", "false", "FALSE", "False"))


class Gates(msgspec.Struct, frozen=True, kw_only=True):
    """The feature gates of one component.

    ``switches`` can be set either way. ``lacks`` are on upstream but missing in this component. ``needed``
    are the missing features whose request is an error, where None means all.
    """

    switches: frozenset[str] = SWITCHABLE
    lacks: frozenset[str] = frozenset()
    needed: frozenset[str] | None = None

    def no_effect_warnings(self, requested: Mapping[str, str]) -> Iterator[str]:
        """Yields a note for each gate that has no effect. Raises: ValueError for an unsupported value."""
        for text, value in requested.items():
            gate = text.removeprefix("kube:")
            if value not in _TRUE | _FALSE:
                raise ValueError(f"invalid value of {gate}: {value!r} is neither true nor false")
            is_enabled = value in _TRUE
            if gate in self.switches or is_enabled == self._is_gate_active(gate):
                continue
            if not is_enabled:
                yield f"{gate}=false has no effect: the feature is always on"
                continue
            reason = "it does not have the feature"
            if gate in NOT_IMPLEMENTED:
                yield f"{gate}={value} has no effect: KubeForge does not implement the feature"
                continue
            if gate not in OFF_BY_DEFAULT | self.lacks:
                suggestion = suggestions.closest_match(gate, ON_BY_DEFAULT | OFF_BY_DEFAULT)
                reason = "there is no such feature" + (f" (did you mean {suggestion}?)" if suggestion else "")
            if self.needed is None or gate in self.needed:
                raise ValueError(f"{gate}={value} is not supported by KubeForge: {reason}")
            yield f"{gate}={value} has no effect: {reason}"

    def _is_gate_active(self, gate: str) -> bool:
        return gate in ON_BY_DEFAULT | GRADUATED and gate not in self.lacks | NOT_IMPLEMENTED

    def enabled_by_gate(self, requested: Mapping[str, str]) -> dict[str, bool]:
        """Returns whether each gate of this release is enabled."""
        states = {gate: self._is_gate_active(gate) for gate in sorted(ON_BY_DEFAULT | OFF_BY_DEFAULT)}
        return states | {gate: is_opt_in_gate_enabled(requested, gate) for gate in self.switches}


def is_opt_in_gate_enabled(requested: Mapping[str, str], gate: str) -> bool:
    """Whether a gate that can be switched, and is off by default, was switched on."""
    return (requested.get(gate) or requested.get(f"kube:{gate}") or "") in _TRUE
