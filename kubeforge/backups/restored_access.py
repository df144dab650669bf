"""Keeps a restore from giving nodes the access that they have lost since the backup; pure."""

import uuid
from collections.abc import Mapping, Sequence

import msgspec

from control_plane.api import node_credentials
from control_plane.api.meta import Object
from control_plane.api.node_credentials import Revocation

CONFIG_MAPS = f"/registry/configmaps/{node_credentials.NAMESPACE}/"
REVOCATIONS_KEY = CONFIG_MAPS + node_credentials.REVOCATIONS_CONFIG_MAP
MACHINES_KEY = CONFIG_MAPS + node_credentials.MACHINES_CONFIG_MAP
SECRETS = "/registry/secrets/"
TOKENS_PREFIX = f"{SECRETS}{node_credentials.NAMESPACE}/bootstrap-token-"
UNWRITTEN_REVOCATIONS = "the credentials of removed nodes may work again until the restore has finished"


def new_record(revocations: Mapping[str, Revocation]) -> Object:
    """Return the stored form of the record, for a backup that has none."""
    record = node_credentials.revocations_config_map(revocations)
    record["metadata"]["uid"] = str(uuid.uuid5(uuid.NAMESPACE_URL, REVOCATIONS_KEY))
    return record


def with_revocations(saved: Object, current: Mapping[str, Revocation], *, is_other_cluster: bool) -> Object:
    """Return the record with the current entries. Another cluster's entries are about other machines."""
    entries = {} if is_other_cluster else node_credentials.parse_revocations(saved.get("data") or {})
    data = node_credentials.format_revocations(node_credentials.merge_revocations(entries, current))
    return saved if data == saved.get("data") else {**saved, "data": data}


def with_gateways(saved: Object, gateways: Sequence[str] | None) -> Object:
    """Return the record of machines with the inventory's gateway nodes."""
    saved_data = saved.get("data") or {}
    data = {key: value for key, value in saved_data.items() if key != node_credentials.GATEWAYS_KEY}
    if gateways is not None:
        data[node_credentials.GATEWAYS_KEY] = msgspec.json.encode(gateways).decode()
    is_same = node_credentials.parse_gateways(data) == node_credentials.parse_gateways(saved_data)
    return saved if is_same else {**saved, "data": data}


def without_own_token(secret: Object) -> Object | None:
    """Drop a bootstrap token of the `up` that was running during the backup."""
    labels = secret["metadata"].get("labels") or {}
    return None if labels.get("app.kubernetes.io/managed-by") == "kubeforge" else secret
