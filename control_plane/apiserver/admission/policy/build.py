"""Builds the admission policy plugins."""

from typing import cast

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.admission import manifests, matching, objects
from control_plane.apiserver.admission.policy import mutating, permission, selection, validating
from control_plane.apiserver.admission.policy.source import Source
from control_plane.apiserver.authorization.interface import Authorizer
from control_plane.component_base import configfile

_API_VERSIONS = ("apiserver.config.k8s.io/v1",)


class PolicyConfiguration(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A ``ValidatingAdmissionPolicyConfiguration`` or a ``MutatingAdmissionPolicyConfiguration``."""

    folder: str = msgspec.field(name=manifests.FIELD, default="")


def _add_static_manifests(
    source: Source, plugin: str, document: Object | None, directories: manifests.ManifestDirectories
) -> None:
    """Adds the configured static manifest directory to the source.

    Raises: UsageError.
    """
    if document is None:
        return
    body = configfile.strip_type_meta(document, plugin, _API_VERSIONS, f"{plugin}Configuration")
    directory = configfile.decode(body, PolicyConfiguration, plugin).folder

    def on_manifests_changed(objects_by_kind: manifests.ManifestsByKind) -> None:
        source.replace_static_manifests(objects_by_kind[plugin], objects_by_kind[f"{plugin}Binding"])

    directories.add(directory, plugin, on_manifests_changed)


def _build_selector(cache: objects.Objects, versions: matching.Versions) -> selection.Selector:
    return selection.Selector(cache, cast(selection.Kinds, versions))


def build_mutating_plugin(
    cache: objects.Objects,
    versions: matching.Versions,
    authorizer: Authorizer,
    document: Object | None,
    directories: manifests.ManifestDirectories,
) -> mutating.MutatingAdmissionPolicy:
    source = Source(cache.store, mutating.POLICIES, mutating.BINDINGS)
    _add_static_manifests(source, mutating.NAME, document, directories)
    return mutating.MutatingAdmissionPolicy(source, _build_selector(cache, versions), authorizer)


def build_validating_plugin(
    cache: objects.Objects,
    versions: matching.Versions,
    authorizer: Authorizer,
    document: Object | None,
    directories: manifests.ManifestDirectories,
) -> validating.ValidatingAdmissionPolicy:
    source = Source(cache.store, validating.POLICIES, validating.BINDINGS)
    _add_static_manifests(source, validating.NAME, document, directories)
    return validating.ValidatingAdmissionPolicy(source, _build_selector(cache, versions), authorizer)


def build_policy_parameters_plugin(
    cache: objects.Objects, versions: matching.Versions, authorizer: Authorizer
) -> permission.PolicyParameters:
    return permission.PolicyParameters(cache, cast(selection.Kinds, versions), authorizer)
