"""Builds the configuration of the cloud-controller-manager and of the kubelet's credential provider.

Source: the formats that each provider in `control_plane.cloud_controller_manager.providers` reads.
"""

import fnmatch
from typing import Any

from kubeforge import yaml_writer
from kubeforge.config import cloud, metal, providers, registries, schema
from kubeforge.config.providers import interface


def render_cloud_config(settings: schema.ClusterSettings, outputs: cloud.CloudOutputs | None) -> str:
    """Return the file's content. Before the stack exists, values from `outputs` are missing."""
    if provider := providers.CLOUDS.get(settings.provider):
        return provider.controller_config(settings.name, settings.cloud, outputs)
    return yaml_writer.dump(metal.cloud_config(settings.metal_load_balancer))


def _image_patterns(settings: schema.ClusterSettings, registry: interface.Registry, name: str) -> list[str]:
    patterns = [registry.image_prefix(name)]
    if hashed_hosts := registry.hashed_hosts.format_map(registry.parse(name)).lower():
        # Only a known host can be exempted from the mirrors of `*`, which must not get the token.
        has_catch_all = registries.ALL in settings.registries
        patterns += fnmatch.filter(settings.registries, hashed_hosts) if has_catch_all else [hashed_hosts]
    return patterns


def azure_client_id(outputs: cloud.CloudOutputs | None, *, is_control_plane: bool) -> str:
    """Return the client ID of a node's managed identity, or "" before the stack has it."""
    key = "identity" if is_control_plane else "worker_identity"
    return str(outputs.details.get(key) or "") if outputs else ""


def credential_providers(settings: schema.ClusterSettings, client_id: str = "") -> list[dict[str, Any]]:
    """Return the kubelet's image credential providers for `cloud.registries`."""
    provider = providers.CLOUDS.get(settings.provider)
    if provider is None or not settings.cloud.registries:
        return []
    return [
        {
            "name": "cloud-credential-provider",
            "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
            "args": [settings.provider],
            "matchImages": [
                pattern
                for name in settings.cloud.registries
                for pattern in _image_patterns(settings, provider.registry, name)
            ],
            "defaultCacheDuration": "1m",
            # Unlike an argument, a variable does no harm to an earlier release after a rollback.
            **({"env": [{"name": "AZURE_CLIENT_ID", "value": client_id}]} if client_id else {}),
        }
    ]


def with_cloud_registries(settings: schema.ClusterSettings) -> dict[str, registries.RegistrySettings]:
    """Return `registries`, with entries that exempt the hosts of `cloud.registries` from that of `*`.

    containerd would otherwise offer the machine's cloud token to those mirrors, or send it without TLS.
    """
    provider, entries = providers.CLOUDS.get(settings.provider), dict(settings.registries)
    if provider and registries.ALL in entries:
        for name in settings.cloud.registries:
            host = provider.registry.image_prefix(name).partition("/")[0]
            entries.setdefault(host, registries.RegistrySettings())
    return entries
