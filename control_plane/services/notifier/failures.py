"""Finds what is failing now. Each result has the reasons by subject."""

import contextlib
import subprocess
from pathlib import Path
from typing import Final

import msgspec

from control_plane.api import errors, meta, node_credentials
from control_plane.api.resources import CONFIG_MAPS, NODES, PERSISTENT_VOLUMES
from control_plane.client.rest import Client
from control_plane.lib.datastore_files import listing, proofs, record
from control_plane.lib.volume_copies import records

_MAX_CLAIM: Final = 63 + 1 + 253


class Sources(msgspec.Struct, frozen=True, kw_only=True):
    """What the cluster has turned on. With ``is_shared``, one machine backs up for all."""

    backups: bool = True
    volumes: bool = False
    is_shared: bool = False
    backup_state: str = "/var/lib/kubeforge/cluster-backup"
    backup_unit: str = "cluster-backup.service"


def own_backup_failure(sources: Sources) -> str | None:
    """Returns why this machine's last backup has failed, or None while one is running."""
    state = ""
    with contextlib.suppress(OSError):
        command = ["systemctl", "show", "--property=ActiveState", "--value", sources.backup_unit]
        state = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    if state == "activating":
        return None
    try:
        content = Path(sources.backup_state, listing.FAILURE_FILE).read_bytes()
        return msgspec.json.decode(content, type=listing.Failure).reason
    except FileNotFoundError, msgspec.DecodeError:
        return "it has crashed or was killed; see: kubeforge logs -u cluster-backup" * (state == "failed")


async def in_cluster(client: Client, sources: Sources) -> dict[str, str]:
    """Raises: errors.StatusError, rest.Unavailable."""
    failing = {}
    nodes = (await client.list(NODES, metadata_only=True)).items
    for node in nodes:
        if reason := meta.annotations_of(node).get(node_credentials.RENEWAL_FAILURE):
            failing[f"certificate renewal on {meta.name_of(node)}"] = reason
    data = await read_config_map(client, record.NAME) if sources.backups else {}
    if sources.is_shared and (last := record.read(data.get("data"))) and last.failed:
        failing["backup"] = last.reason
    for machine, summary in proofs.read_summaries(data.get("data") or {}).items():
        if proof := summary.failed or summary.incomplete:
            subject = f"proof of the backup on {machine}" if machine else "proof of the backup"
            prefix = "the proof cannot run: " * (proof.outcome == "incomplete")
            failing[subject] = f"{proof.backup}: {prefix}{proof.detail}"
    for pv in (await client.list(PERSISTENT_VOLUMES)).items if sources.volumes else ():
        if records.node_of(pv):
            # A node writes the claimRef of its volumes, and the record of subjects has one on each line.
            claim = "".join(str(records.claim_of(pv)).split())[:_MAX_CLAIM]
            volume = f"PV {meta.name_of(pv)} (PVC {claim})"
            if failure := records.failure_of(pv):
                failing[f"backup of {volume}"] = failure.reason
            if (volume_proof := records.proof_of(pv)) and volume_proof.failure:
                failing[f"proof of the copies of {volume}"] = volume_proof.failure
    return failing


async def read_config_map(client: Client, name: str) -> meta.Object:
    """Returns an empty object if it does not exist."""
    try:
        return await client.get(CONFIG_MAPS, name, record.NAMESPACE)
    except errors.StatusError as error:
        if errors.is_not_found(error):
            return {}
        raise
