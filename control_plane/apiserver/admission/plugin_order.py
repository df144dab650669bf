"""Lists the admission plugins in the order in which they run, and selects the enabled ones.

Source: kubernetes/pkg/kubeapiserver/options/plugins.go (order and defaults).
"""

from collections.abc import Callable, Mapping

import msgspec

from control_plane.api import scheme, suggestions
from control_plane.api.meta import Object
from control_plane.apiserver.admission import manifests, matching, plugin
from control_plane.apiserver.admission.objects import Objects
from control_plane.apiserver.admission.plugins import (
    always,
    always_pull_images,
    anti_affinity_topology,
    certificates,
    event_rate_limit,
    image_policy,
    limit_ranger,
    namespace_lifecycle,
    networking,
    node_restriction,
    nodes,
    owner_references,
    pod_groups,
    pod_node_selector,
    pod_resize,
    pod_security,
    pod_toleration_restriction,
    priority,
    resource_quota,
    runtime_class,
    service_account,
    storage,
    tolerations,
)
from control_plane.apiserver.admission.policy import build as policies
from control_plane.apiserver.admission.webhook import build as webhooks
from control_plane.apiserver.authorization.factory import Authorization
from control_plane.apiserver.webhook.resolver import ServiceResolver
from control_plane.lib.clock import Clock


class AdmissionOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The admission flags. Each field is named after its flag."""

    enable_admission_plugins: tuple[str, ...] = ()
    disable_admission_plugins: tuple[str, ...] = ()
    admission_control_config_file: str = ""
    default_not_ready_toleration_seconds: int = 300
    default_unreachable_toleration_seconds: int = 300


class PluginDependencies(msgspec.Struct, frozen=True):
    """The dependencies that admission plugins are built from."""

    objects: Objects
    authorizer: Authorization
    clock: Clock
    options: AdmissionOptions
    versions: matching.Versions
    services: ServiceResolver
    folders: manifests.ManifestDirectories
    configurations: Mapping[str, Object] = {}
    find_kind: owner_references.FindKind = scheme.resource_for_kind

    def plugin_configuration(self, name: str) -> Object | None:
        """Returns the plugin's document from ``--admission-control-config-file``."""
        return self.configurations.get(name)


type Builder = Callable[[PluginDependencies], plugin.Plugin]

#: All plugins in the order in which they run.
PLUGINS: Mapping[str, Builder] = {
    "AlwaysAdmit": lambda parts: always.AlwaysAdmit(),
    "NamespaceAutoProvision": lambda parts: namespace_lifecycle.NamespaceAutoProvision(
        parts.objects, parts.clock
    ),
    "NamespaceLifecycle": lambda parts: namespace_lifecycle.NamespaceLifecycle(parts.objects),
    "NamespaceExists": lambda parts: namespace_lifecycle.NamespaceExists(parts.objects),
    "LimitPodHardAntiAffinityTopology": lambda parts: (
        anti_affinity_topology.LimitPodHardAntiAffinityTopology()
    ),
    "LimitRanger": lambda parts: limit_ranger.LimitRanger(parts.objects),
    "ServiceAccount": lambda parts: service_account.ServiceAccount(parts.objects, parts.clock),
    "NodeRestriction": lambda parts: node_restriction.NodeRestriction(parts.objects, parts.authorizer),
    "TaintNodesByCondition": lambda parts: nodes.TaintNodesByCondition(),
    "AlwaysPullImages": lambda parts: always_pull_images.AlwaysPullImages(),
    "ImagePolicyWebhook": lambda parts: image_policy.build_plugin(
        parts.plugin_configuration("ImagePolicyWebhook"), parts.clock
    ),
    "PodSecurity": lambda parts: pod_security.PodSecurity(
        parts.objects, parts.plugin_configuration("PodSecurity")
    ),
    "PodNodeSelector": lambda parts: pod_node_selector.PodNodeSelector(
        parts.objects, parts.plugin_configuration("PodNodeSelector")
    ),
    "Priority": lambda parts: priority.Priority(parts.objects),
    "DefaultTolerationSeconds": lambda parts: tolerations.DefaultTolerationSeconds(
        parts.options.default_not_ready_toleration_seconds,
        parts.options.default_unreachable_toleration_seconds,
    ),
    "PodTolerationRestriction": lambda parts: pod_toleration_restriction.PodTolerationRestriction(
        parts.objects, parts.plugin_configuration("PodTolerationRestriction")
    ),
    "EventRateLimit": lambda parts: event_rate_limit.EventRateLimit(
        parts.plugin_configuration("EventRateLimit"), parts.clock
    ),
    "ExtendedResourceToleration": lambda parts: tolerations.ExtendedResourceToleration(),
    "DefaultStorageClass": lambda parts: storage.DefaultStorageClass(parts.objects),
    "StorageObjectInUseProtection": lambda parts: storage.StorageObjectInUseProtection(),
    "PodGroupProtection": lambda parts: pod_groups.PodGroupProtection(),
    "OwnerReferencesPermissionEnforcement": lambda parts: (
        owner_references.OwnerReferencesPermissionEnforcement(parts.authorizer, parts.find_kind)
    ),
    "PersistentVolumeClaimResize": lambda parts: storage.PersistentVolumeClaimResize(parts.objects),
    "RuntimeClass": lambda parts: runtime_class.RuntimeClass(parts.objects),
    "CertificateApproval": lambda parts: certificates.CertificateApproval(parts.authorizer),
    "CertificateSigning": lambda parts: certificates.CertificateSigning(parts.authorizer),
    "ClusterTrustBundleAttest": lambda parts: certificates.ClusterTrustBundleAttest(parts.authorizer),
    "CertificateSubjectRestriction": lambda parts: certificates.CertificateSubjectRestriction(),
    "DefaultIngressClass": lambda parts: networking.DefaultIngressClass(parts.objects),
    "DenyServiceExternalIPs": lambda parts: networking.DenyServiceExternalIPs(),
    "PodTopologyLabels": lambda parts: nodes.PodTopologyLabels(parts.objects),
    "NodeDeclaredFeatureValidator": lambda parts: pod_resize.NodeDeclaredFeatureValidator(parts.objects),
    "PodResizeValidator": lambda parts: pod_resize.PodResizeValidator(parts.objects),
    "MutatingAdmissionPolicy": lambda parts: policies.build_mutating_plugin(
        parts.objects,
        parts.versions,
        parts.authorizer,
        parts.plugin_configuration("MutatingAdmissionPolicy"),
        parts.folders,
    ),
    "MutatingAdmissionWebhook": lambda parts: webhooks.build_mutating_plugin(
        parts.objects,
        parts.versions,
        parts.authorizer,
        parts.services,
        parts.plugin_configuration("MutatingAdmissionWebhook"),
        parts.folders,
    ),
    "ValidatingAdmissionPolicy": lambda parts: policies.build_validating_plugin(
        parts.objects,
        parts.versions,
        parts.authorizer,
        parts.plugin_configuration("ValidatingAdmissionPolicy"),
        parts.folders,
    ),
    "ValidatingAdmissionWebhook": lambda parts: webhooks.build_validating_plugin(
        parts.objects,
        parts.versions,
        parts.authorizer,
        parts.services,
        parts.plugin_configuration("ValidatingAdmissionWebhook"),
        parts.folders,
    ),
    "ResourceQuota": lambda parts: resource_quota.ResourceQuota(
        parts.objects, parts.plugin_configuration("ResourceQuota")
    ),
    "AlwaysDeny": lambda parts: always.AlwaysDeny(),
}

ON_BY_DEFAULT = frozenset(
    (
        "CertificateApproval",
        "CertificateSigning",
        "CertificateSubjectRestriction",
        "ClusterTrustBundleAttest",
        "DefaultIngressClass",
        "DefaultStorageClass",
        "DefaultTolerationSeconds",
        "LimitRanger",
        "MutatingAdmissionPolicy",
        "MutatingAdmissionWebhook",
        "NamespaceLifecycle",
        "NodeDeclaredFeatureValidator",
        "PersistentVolumeClaimResize",
        "PodGroupProtection",
        "PodResizeValidator",
        "PodSecurity",
        "PodTopologyLabels",
        "Priority",
        "ResourceQuota",
        "RuntimeClass",
        "ServiceAccount",
        "StorageObjectInUseProtection",
        "TaintNodesByCondition",
        "ValidatingAdmissionPolicy",
        "ValidatingAdmissionWebhook",
    )
)


def enabled_plugin_names(options: AdmissionOptions) -> list[str]:
    """Returns the names of the enabled plugins, in order.

    Raises: ValueError for an unknown name.
    """
    for flag, names in (
        ("enable-admission-plugins", options.enable_admission_plugins),
        ("disable-admission-plugins", options.disable_admission_plugins),
    ):
        for name in names:
            if name not in PLUGINS:
                suggestion = suggestions.closest_match(name, PLUGINS)
                hint = f"; did you mean {suggestion}?" if suggestion else ""
                raise ValueError(f'{flag} plugin "{name}" is unknown{hint}')
    conflicting_names = sorted({*options.enable_admission_plugins} & {*options.disable_admission_plugins})
    if conflicting_names:
        raise ValueError(
            f"{conflicting_names} in enable-admission-plugins and disable-admission-plugins overlapped"
        )
    enabled_names = (ON_BY_DEFAULT | {*options.enable_admission_plugins}) - {
        *options.disable_admission_plugins
    }
    return [name for name in PLUGINS if name in enabled_names]
