"""Loads the KubeletConfiguration file and renders it for /configz.

The schema is in ``control_plane.component_base.kubelet_configuration``.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from control_plane.component_base import ciphers, configfile, serving
from control_plane.component_base.flags import UsageError
from control_plane.component_base.kubelet_configuration import (
    API_VERSION,
    FIELDS,
    X509,
    Duration,
    KubeletConfiguration,
    feature_gate_warnings,
    read,
)
from control_plane.lib.duration import format_duration
from control_plane.node.kubelet.runtime import credential_verification

__all__ = [
    "API_VERSION",
    "X509",
    "KubeletConfiguration",
    "decode",
    "ineffective_setting_warnings",
    "load",
    "to_configz_object",
]

MASKED: Final = "<masked>"
_TLS: Final[Mapping[str, tuple[Any, ...]]] = {
    "tlsMinVersion": (None, *serving.TLS_VERSIONS),
}
"""The TLS settings that this kubelet supports."""

_INEFFECTIVE_SETTINGS: Final[Mapping[str, str]] = {
    "registryPullQPS": "the runtime limits the rate of image pulls",
    "registryBurst": "the runtime limits the rate of image pulls",
    "eventRecordQPS": "the API server's flow control limits the rate of events",
    "eventBurst": "the API server's flow control limits the rate of events",
    "kubeAPIQPS": "the API server's flow control limits this client's rate",
    "kubeAPIBurst": "the API server's flow control limits this client's rate",
    "contentType": "this client always uses JSON",
    "maxOpenFiles": "the systemd unit sets the limit",
    "containerLogMaxWorkers": "logs are rotated one at a time",
    "volumePluginDir": "FlexVolume is not supported",
    "hairpinMode": "the CNI plugin controls this",
    "makeIPTablesUtilChains": "this kubelet writes no iptables rules",
    "iptablesMasqueradeBit": "this kubelet writes no iptables rules",
    "iptablesDropBit": "this kubelet writes no iptables rules",
    "configMapAndSecretChangeDetectionStrategy": "this kubelet always watches ConfigMaps and Secrets",
    "kernelMemcgNotification": "memory is checked every 10 seconds",
    "enableProfilingHandler": "/debug/pprof is not served",
    "enableContentionProfiling": "there are no locks to profile",
    "enableDebugFlagsHandler": "/debug/flags is not served",
}
"""Settings that have no effect here, with the reason. Non-default values are logged at startup."""


def load(text: bytes, path: str) -> KubeletConfiguration:
    """Parses a configuration file.

    Raises: UsageError, which names the file, the key and the problem.
    """
    return decode(configfile.parse(text, path), path)


def decode(document: object, path: str) -> KubeletConfiguration:
    """Validates and decodes a parsed configuration.

    Raises: UsageError.
    """
    if not isinstance(document, dict):
        raise UsageError(f"{path}: expected a KubeletConfiguration")
    if document.get("apiVersion") != API_VERSION or document.get("kind") != "KubeletConfiguration":
        raise UsageError(
            f"{path}: expected apiVersion {API_VERSION} and kind KubeletConfiguration, "
            f"got {document.get('apiVersion')!r} and {document.get('kind')!r}"
        )
    for key, values in _TLS.items():
        if document.get(key) not in (None, *values):
            raise UsageError(f"{path}: {key}: {document[key]!r} is not supported by KubeForge")
    try:
        ciphers.openssl_ciphers(document.get("tlsCipherSuites") or ())
    except UsageError as error:
        raise UsageError(f"{path}: {error}") from error
    try:
        config = read(document)
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from error
    if config.enable_system_log_query and not config.enable_system_log_handler:
        raise UsageError(f"{path}: enableSystemLogHandler is required for enableSystemLogQuery")
    _check_allowlist(config, path)
    return config


def _check_allowlist(config: KubeletConfiguration, path: str) -> None:
    name, allowlist = "preloadedImagesVerificationAllowlist", config.preloaded_images_verification_allowlist
    if allowlist and config.image_pull_credentials_verification_policy != "NeverVerifyAllowlistedImages":
        text = "imagePullCredentialsVerificationPolicy is not NeverVerifyAllowlistedImages"
        raise UsageError(f"{path}: can't set {name} if {text}")
    for pattern in allowlist:
        problem = credential_verification.allowlist_entry_error(pattern)
        if problem:
            raise UsageError(f"{path}: {name}: {pattern!r}: {problem}")


def ineffective_setting_warnings(config: KubeletConfiguration) -> list[str]:
    """Returns a warning for each non-default setting that has no effect."""
    defaults = KubeletConfiguration()
    return [
        *(f"featureGates: {warning}" for warning in feature_gate_warnings(config)),
        *(
            f"{key} has no effect: {reason}"
            for key, reason in _INEFFECTIVE_SETTINGS.items()
            if getattr(config, FIELDS[key]) != getattr(defaults, FIELDS[key])
        ),
    ]


def to_configz_object(config: KubeletConfiguration) -> dict[str, Any]:
    """Renders the configuration for /configz. Header values are masked because they may be secrets."""

    def encode(value: Any) -> Any:
        if isinstance(value, Duration):
            return format_duration(float(value))
        if isinstance(value, msgspec.Struct):
            return {
                field.encode_name: encode(getattr(value, field.name))
                for field in msgspec.structs.fields(value)
            }
        return [encode(item) for item in value] if isinstance(value, tuple) else value

    masked_headers = dict.fromkeys(config.static_pod_url_header, (MASKED,))
    document: dict[str, Any] = encode(msgspec.structs.replace(config, static_pod_url_header=masked_headers))
    return document
