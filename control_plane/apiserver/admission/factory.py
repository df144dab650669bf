"""Builds the admission chain from the API server's flags."""

from control_plane.api import scheme
from control_plane.apiserver.admission import chain, configuration, manifests, matching, objects, plugin
from control_plane.apiserver.admission.plugin_order import (
    PLUGINS,
    AdmissionOptions,
    PluginDependencies,
    enabled_plugin_names,
)
from control_plane.apiserver.admission.plugins import (
    certificates,
    owner_references,
    rbac_escalation,
)
from control_plane.apiserver.admission.policy import build as policies
from control_plane.apiserver.authorization import escalation
from control_plane.apiserver.authorization.factory import Authorization
from control_plane.apiserver.storage.interface import Store
from control_plane.apiserver.webhook.resolver import ServiceResolver
from control_plane.lib.clock import Clock, RealClock

#: Webhooks, policies and the plugins that must follow them. They run last, after the internal steps.
_FINAL_PLUGINS = frozenset(
    (
        "MutatingAdmissionPolicy",
        "MutatingAdmissionWebhook",
        "ValidatingAdmissionPolicy",
        "ValidatingAdmissionWebhook",
        "ResourceQuota",
        "AlwaysDeny",
    )
)


def build_admission(
    options: AdmissionOptions,
    store: Store,
    authorizer: Authorization,
    versions: matching.Versions,
    services: ServiceResolver,
    directories: manifests.ManifestDirectories,
    clock: Clock | None = None,
    find_kind: owner_references.FindKind = scheme.resource_for_kind,
) -> chain.Chain:
    """Builds the admission chain and registers its static manifest directories in ``directories``.

    Raises: ValueError for an invalid plugin name, UsageError for an invalid file.
    """
    configurations = configuration.load(options.admission_control_config_file, set(PLUGINS))
    parts = PluginDependencies(
        objects.Objects(store, clock),
        authorizer,
        clock or RealClock(),
        options,
        versions,
        services,
        directories,
        configurations,
        find_kind,
    )
    enabled_plugins: list[plugin.Plugin] = [PLUGINS[name](parts) for name in enabled_plugin_names(options)]
    steps: list[plugin.Plugin] = [
        policies.build_policy_parameters_plugin(parts.objects, versions, authorizer)
    ]
    steps.append(certificates.PodCertificateSigning(authorizer))
    if authorizer.rbac_authorizer is not None:
        check = escalation.EscalationCheck(authorizer, authorizer.rbac_authorizer)
        steps.append(rbac_escalation.RBACEscalation(check, store))
    final_plugins = [
        admission_plugin for admission_plugin in enabled_plugins if admission_plugin.name in _FINAL_PLUGINS
    ]
    return chain.Chain(
        [
            *(
                admission_plugin
                for admission_plugin in enabled_plugins
                if admission_plugin not in final_plugins
            ),
            *steps,
            *final_plugins,
        ]
    )
