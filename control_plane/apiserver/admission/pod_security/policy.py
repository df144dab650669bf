"""Reads the Pod Security levels from namespace labels and the plugin's configuration.

Source: k8s.io/pod-security-admission/api/helpers.go.
"""

import re
from collections.abc import Mapping
from typing import Final

import msgspec

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.admission.pod_security import checks
from control_plane.component_base import configfile

PREFIX: Final = "pod-security.kubernetes.io/"
LEVELS: Final = ("privileged", "baseline", "restricted")
MODES: Final = ("enforce", "audit", "warn")
#: The newest standards that this release knows.
LATEST_MINOR: Final = 37
_VERSION = re.compile(r"v1\.([0-9]|[1-9][0-9]*)")


class LevelVersion(msgspec.Struct, frozen=True):
    """A level and its version, which is ``latest`` or ``v1.<minor>``."""

    level: str = "privileged"
    version: str = "latest"

    def __str__(self) -> str:
        return f"{self.level}:{self.version}"

    @property
    def minor(self) -> int:
        match = _VERSION.fullmatch(self.version)
        return min(int(match.group(1)), LATEST_MINOR) if match else LATEST_MINOR

    def describe_violations(self, pod: dict[str, object]) -> str:
        return ", ".join(map(str, checks.evaluate(self.level, self.minor, pod)))

    def violation_reasons(self, pod: dict[str, object]) -> str:
        """Lists the violations without their details."""
        return ", ".join(violation.reason for violation in checks.evaluate(self.level, self.minor, pod))


class Policy(msgspec.Struct, frozen=True):
    """A namespace's levels for the enforce, audit and warn modes."""

    enforce: LevelVersion = LevelVersion()
    audit: LevelVersion = LevelVersion()
    warn: LevelVersion = LevelVersion()

    @property
    def is_privileged(self) -> bool:
        return all(mode.level == "privileged" for mode in (self.enforce, self.audit, self.warn))


PRIVILEGED: Final = Policy()


def from_namespace_labels(
    labels: Mapping[str, str], defaults: Policy = PRIVILEGED
) -> tuple[Policy, list[errors.FieldError]]:
    """Returns the policy and any label errors. An invalid ``enforce`` level means ``restricted``."""
    if not any(key.startswith(PREFIX) for key in labels):
        return defaults, []
    problems: list[errors.FieldError] = []
    modes: dict[str, LevelVersion] = {}
    for mode in MODES:
        default: LevelVersion = getattr(defaults, mode)
        level = labels.get(PREFIX + mode, default.level)
        version = labels.get(f"{PREFIX}{mode}-version", default.version)
        if level not in LEVELS:
            detail = f"must be one of {', '.join(LEVELS)}"
            problems.append(errors.field_invalid(f"metadata.labels[{PREFIX}{mode}]", level, detail))
            level = "restricted" if mode == "enforce" else "privileged"
        if version != "latest" and not _VERSION.fullmatch(version):
            field = f"metadata.labels[{PREFIX}{mode}-version]"
            problems.append(errors.field_invalid(field, version, 'must be "latest" or "v1.x"'))
            version = "latest"
        modes[mode] = LevelVersion(level, version)
    enforce_level, warn_level = modes["enforce"], modes["warn"]
    is_enforced = labels.get(PREFIX + "enforce") in LEVELS[LEVELS.index(warn_level.level) + 1 :]
    if is_enforced and PREFIX + "warn" not in labels:
        # Otherwise a workload would be accepted silently, and only its pods would be rejected.
        version = warn_level.version if PREFIX + "warn-version" in labels else enforce_level.version
        modes["warn"] = LevelVersion(enforce_level.level, version)
    return Policy(**modes), problems


API_VERSIONS: Final = tuple(
    f"pod-security.admission.config.k8s.io/{version}" for version in ("v1", "v1beta1", "v1alpha1")
)


class _Defaults(msgspec.Struct, frozen=True, rename="kebab", forbid_unknown_fields=True):
    enforce: str = "privileged"
    enforce_version: str = "latest"
    audit: str = "privileged"
    audit_version: str = "latest"
    warn: str = "privileged"
    warn_version: str = "latest"


class Exemptions(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The users, namespaces and RuntimeClasses that Pod Security Admission skips."""

    usernames: frozenset[str] = frozenset()
    namespaces: frozenset[str] = frozenset()
    runtime_classes: frozenset[str] = frozenset()


class _ConfigurationFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    defaults: _Defaults = _Defaults()
    exemptions: Exemptions = Exemptions()


class Configuration(msgspec.Struct, frozen=True):
    """The default policy for unlabeled namespaces, and the exemptions."""

    defaults: Policy = Policy()
    exemptions: Exemptions = Exemptions()


def read_configuration(document: Object | None) -> Configuration:
    """Decodes and validates a PodSecurityConfiguration.

    Raises: UsageError, ValueError for an invalid configuration.
    Source: k8s.io/pod-security-admission/admission/api (load, v1, validation).
    """
    if document is None:
        return Configuration()
    if document.get("apiVersion") not in API_VERSIONS or document.get("kind") != "PodSecurityConfiguration":
        actual_type = f"{document.get('apiVersion')}, {document.get('kind')}"
        raise ValueError(
            f"PodSecurity: expected {API_VERSIONS[0]}, PodSecurityConfiguration, found {actual_type}"
        )
    body = {key: value for key, value in document.items() if key not in ("apiVersion", "kind", "metadata")}
    decoded_config = configfile.decode(body, _ConfigurationFile, "PodSecurity")
    modes: dict[str, LevelVersion] = {}
    for mode in MODES:
        level = getattr(decoded_config.defaults, mode) or "privileged"
        version = getattr(decoded_config.defaults, f"{mode}_version") or "latest"
        if level not in LEVELS:
            raise ValueError(
                f'PodSecurity: defaults.{mode}: Invalid value: "{level}": must be one of {", ".join(LEVELS)}'
            )
        if version != "latest" and not _VERSION.fullmatch(version):
            path = f"PodSecurity: defaults.{mode}-version"
            raise ValueError(f'{path}: Invalid value: "{version}": must be "latest" or "v1.x"')
        modes[mode] = LevelVersion(level, version)
    for namespace in decoded_config.exemptions.namespaces:
        problems = validation_names.is_dns1123_label(namespace)
        if problems:
            path = "PodSecurity: exemptions.namespaces: Invalid value"
            raise ValueError(f'{path}: "{namespace}": {problems[0]}')
    return Configuration(Policy(**modes), decoded_config.exemptions)
