"""Reaches the parts of a site directly: a node's configuration and client, a PVC and a repository."""

import contextlib
import datetime
import http.client
from pathlib import Path

import msgspec

from control_plane.api import resources
from control_plane.client.config import load_kubeconfig
from control_plane.lib.volume_copies import records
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


def connect(site: Site, user: str) -> contextlib.closing[http.client.HTTPSConnection]:
    site.wake_store()
    groups = ("system:node-storages",) if user.startswith("system:node-storage:") else ("system:nodes",)
    context = load_kubeconfig(str(site.server.kubeconfig(user, *groups))).ssl_context()
    return contextlib.closing(http.client.HTTPSConnection(site.address, context=context))


def status_of(site: Site, user: str, method: str, path: str, body: bytes = b"") -> int:
    with connect(site, user) as connection:
        connection.request(method, path, body or None)
        return connection.getresponse().status


def backdate(site: Site, copy: records.Copy, days: int) -> None:
    old = msgspec.structs.replace(copy, time=copy.time - datetime.timedelta(days=days))
    (repository(site, copy.volume) / "copies" / copy.id).write_bytes(msgspec.json.encode(old))
