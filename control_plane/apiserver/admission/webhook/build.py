"""Builds the admission webhook plugins.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/config (kubeconfig.go, apis).
"""

import os

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.admission import manifests, matching, objects
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.webhook import invocation, mutating, validating
from control_plane.apiserver.admission.webhook.configuration import Source, Webhook
from control_plane.apiserver.authorization.interface import Authorizer
from control_plane.apiserver.webhook import client, credentials, resolver
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
lazy from control_plane.apiserver.admission.webhook import conditions

_KINDS = (
    ("apiserver.config.k8s.io/v1", "WebhookAdmissionConfiguration"),
    ("apiserver.config.k8s.io/v1alpha1", "WebhookAdmission"),
)


class WebhookAdmissionConfiguration(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A webhook plugin's kubeconfig file and static manifest directory."""

    kubeconfig: str = msgspec.field(name="kubeConfigFile", default="")
    folder: str = msgspec.field(name=manifests.FIELD, default="")


def read_configuration(document: Object | None, plugin: str) -> WebhookAdmissionConfiguration:
    """Decodes and validates the plugin's configuration.

    Raises: UsageError.
    """
    if document is None:
        return WebhookAdmissionConfiguration()
    declared_type = (document.get("apiVersion"), document.get("kind"))
    if declared_type not in _KINDS:
        raise UsageError(
            f"{plugin}: expected {', '.join(_KINDS[0])}, found {declared_type[0]}, {declared_type[1]}"
        )
    body = {key: value for key, value in document.items() if key not in ("apiVersion", "kind")}
    config = configfile.decode(body, WebhookAdmissionConfiguration, plugin)
    if config.kubeconfig and not os.path.isabs(config.kubeconfig):
        raise UsageError(
            f'{plugin}: kubeConfigFile: Invalid value: "{config.kubeconfig}": must be an absolute file path'
        )
    return config


def _load_authenticator(config: WebhookAdmissionConfiguration) -> credentials.Authenticator:
    """Loads the credentials that the plugin presents to webhooks.

    Raises: UsageError, ValueError.
    """
    if not config.kubeconfig:
        return credentials.Authenticator()
    return credentials.Authenticator(credentials.KubeConfig(config.kubeconfig))


class LazyConditions:
    """Loads the CEL engine only when a webhook has match conditions, to save memory."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer
        self._condition_matcher: invocation.Conditions | None = None

    async def match(
        self,
        webhook: Webhook,
        attributes: AdmissionAttributes,
        matched: matching.MatchedResource,
        obj: Object | None,
        old: Object | None,
    ) -> bool:
        if self._condition_matcher is None:
            self._condition_matcher = conditions.Conditions(self._authorizer)
        return await self._condition_matcher.match(webhook, attributes, matched, obj, old)


def _build_matcher(
    cache: objects.Objects, versions: matching.Versions, authorizer: Authorizer
) -> invocation.WebhookMatcher:
    return invocation.WebhookMatcher(matching.Matcher(cache, versions), versions, LazyConditions(authorizer))


def build_mutating_plugin(
    cache: objects.Objects,
    versions: matching.Versions,
    authorizer: Authorizer,
    services: resolver.ServiceResolver,
    document: Object | None,
    directories: manifests.ManifestDirectories,
) -> mutating.MutatingAdmissionWebhook:
    name = mutating.MutatingAdmissionWebhook.name
    config, source = read_configuration(document, name), Source(cache.store, "admit")
    directories.add(config.folder, name, lambda objects: source.replace_static_manifests(*objects.values()))
    return mutating.MutatingAdmissionWebhook(
        source,
        _build_matcher(cache, versions, authorizer),
        client.ClientManager(services, _load_authenticator(config)),
    )


def build_validating_plugin(
    cache: objects.Objects,
    versions: matching.Versions,
    authorizer: Authorizer,
    services: resolver.ServiceResolver,
    document: Object | None,
    directories: manifests.ManifestDirectories,
) -> validating.ValidatingAdmissionWebhook:
    name = validating.ValidatingAdmissionWebhook.name
    config, source = read_configuration(document, name), Source(cache.store, "validating")
    directories.add(config.folder, name, lambda objects: source.replace_static_manifests(*objects.values()))
    return validating.ValidatingAdmissionWebhook(
        source,
        _build_matcher(cache, versions, authorizer),
        client.ClientManager(services, _load_authenticator(config)),
    )
