"""Loads ``--admission-control-config-file``.

The file is an AdmissionConfiguration that embeds or references each plugin's configuration. Plugins decode
their own documents.

Source: k8s.io/apiserver/pkg/admission/config.go.
"""

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import msgspec

from control_plane.api import suggestions
from control_plane.api.meta import Object
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError, read_file

FLAG = "admission-control-config-file"
KIND = "AdmissionConfiguration"
API_VERSIONS = (
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1alpha1",
    "apiserver.k8s.io/v1alpha1",
)
#: Maps the single key of a file that predates AdmissionConfiguration to its plugin.
_LEGACY = {"imagePolicy": "ImagePolicyWebhook", "podNodeSelectorPluginConfig": "PodNodeSelector"}


class PluginConfiguration(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One plugin's configuration, either inline or as a file path."""

    name: str
    path: str = ""
    configuration: dict[str, Any] | None = None


class AdmissionConfiguration(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of the admission configuration file."""

    plugins: list[PluginConfiguration] = []


def read_document(path: str) -> Object:
    """Reads a YAML or JSON file that holds one mapping.

    Raises: UsageError.
    """
    return configfile.parse_mapping(read_file(path, FLAG), path)


def load(path: str, known_plugins: Collection[str]) -> Mapping[str, Object]:
    """Returns the configuration documents by plugin name. ``known_plugins`` lists the valid names.

    Raises: UsageError for an unreadable file, or an unknown key or plugin.
    """
    if not path:
        return {}
    document = read_document(path)
    if "kind" not in document and "apiVersion" not in document:
        plugin_names = [name for key, name in _LEGACY.items() if key in document]
        if len(plugin_names) == 1 and len(document) == 1:
            return {plugin_names[0]: document}
    if document.get("kind") != KIND or document.get("apiVersion") not in API_VERSIONS:
        actual_type = f"{document.get('apiVersion')}, {document.get('kind')}"
        raise UsageError(
            f"unable to read admission control configuration from {path}: "
            f"expected {API_VERSIONS[0]}, {KIND}, found {actual_type}"
        )
    body = {key: value for key, value in document.items() if key not in ("apiVersion", "kind")}
    config = configfile.decode(body, AdmissionConfiguration, path)
    result: dict[str, Object] = {}
    for plugin in config.plugins:
        if plugin.name not in known_plugins:
            suggestion = suggestions.closest_match(plugin.name, known_plugins)
            hint = f"; did you mean {suggestion}?" if suggestion else ""
            raise UsageError(f'{path}: admission plugin "{plugin.name}" is unknown{hint}')
        if plugin.name in result:
            raise UsageError(f'{path}: admission plugin "{plugin.name}" is configured twice')
        if plugin.configuration is not None:
            result[plugin.name] = plugin.configuration
        elif plugin.path:
            # Relative to the file that names it.
            result[plugin.name] = read_document(str(Path(path).resolve().parent / plugin.path))
        else:
            raise UsageError(f'{path}: admission plugin "{plugin.name}" has neither path nor configuration')
    return result
