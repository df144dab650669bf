"""Reaches the parts of a site directly: a node's configuration and client, a PVC and a repository."""

from __future__ import annotations

from pathlib import Path

import msgspec

from control_plane.api import resources
from control_plane.node.storage.backup import store
from tests.component.volume_backup.backup_site import Site


def node_config(site: Site, node: str) -> store.Configuration:
    return msgspec.json.decode(
        (site.nodes[node].folder / "backup.json").read_bytes(), type=store.Configuration
    )


def client(site: Site, node: str, grant: str = "") -> store.Store:
    site.wake_store()
    return store.Store(node_config(site, node), site.address, grant)


def annotate(site: Site, volume: str, annotations: dict[str, str]) -> None:
    name, patch = site.claim_name(volume), {"metadata": {"annotations": annotations}}
    site.api(lambda api: api.patch(resources.PERSISTENT_VOLUME_CLAIMS, name, patch, "default"))


def repository(site: Site, volume: str) -> Path:
    return Path(site.target, "volumes", volume)
