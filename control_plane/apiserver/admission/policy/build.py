"""Builds the admission policy plugins."""

from __future__ import annotations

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


def _add_files(
    source: Source, plugin: str, document: Object | None, folders: manifests.ManifestDirectories
) -> None:
    """Adds the configured static manifest directory to the source.

    Raises: UsageError.
    """
    if document is None:
        return
    body = configfile.versioned(document, plugin, _API_VERSIONS, f"{plugin}Configuration")
    folder = configfile.decode(body, PolicyConfiguration, plugin).folder

    def changed(found: manifests.Found) -> None:
        source.replace_files(found[plugin], found[f"{plugin}Binding"])

    folders.add(folder, plugin, changed)


def _selector(cache: objects.Objects, versions: matching.Versions) -> selection.Selector:
    return selection.Selector(cache, cast(selection.Kinds, versions))


def mutating_plugin(
    cache: objects.Objects,
    versions: matching.Versions,
    authorizer: Authorizer,
    document: Object | None,
    folders: manifests.ManifestDirectories,
) -> mutating.MutatingAdmissionPolicy:
    source = Source(cache.store, mutating.POLICIES, mutating.BINDINGS)
    _add_files(source, mutating.NAME, document, folders)
    return mutating.MutatingAdmissionPolicy(source, _selector(cache, versions), authorizer)


def validating_plugin(
    cache: objects.Objects,
    versions: matching.Versions,
    authorizer: Authorizer,
    document: Object | None,
    folders: manifests.ManifestDirectories,
) -> validating.ValidatingAdmissionPolicy:
    source = Source(cache.store, validating.POLICIES, validating.BINDINGS)
    _add_files(source, validating.NAME, document, folders)
    return validating.ValidatingAdmissionPolicy(source, _selector(cache, versions), authorizer)


def parameters(
    cache: objects.Objects, versions: matching.Versions, authorizer: Authorizer
) -> permission.PolicyParameters:
    return permission.PolicyParameters(cache, cast(selection.Kinds, versions), authorizer)
