"""Builds the configuration of the cloud-controller-manager and of the kubelet's credential provider.

Source: the formats that each provider in `control_plane.cloud_controller_manager.providers` reads.
"""

from __future__ import annotations

from typing import Any

import yaml

from kubeforge.config import cloud, metal, providers, registries, schema


def render_cloud_config(settings: schema.ClusterSettings, outputs: cloud.CloudOutputs | None) -> str:
    """Return the file's content. Before the stack exists, values from `outputs` are missing."""
    if provider := providers.CLOUDS.get(settings.provider):
        return provider.controller_config(settings.name, settings.cloud, outputs)
    return yaml.safe_dump(metal.cloud_config(settings.metal_load_balancer), sort_keys=False)


def credential_providers(settings: schema.ClusterSettings) -> list[dict[str, Any]]:
    """Return the kubelet's image credential providers for `cloud.registries`."""
    provider = providers.CLOUDS.get(settings.provider)
    if provider is None or not settings.cloud.registries:
        return []
    return [
        {
            "name": "cloud-credential-provider",
            "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
            "args": [settings.provider],
            "matchImages": [provider.registry.image_prefix(name) for name in settings.cloud.registries],
            "defaultCacheDuration": "1m",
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
