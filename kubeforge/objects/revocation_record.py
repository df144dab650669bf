"""Keeps the cluster's record of revoked node credentials and the state's record equal."""

from control_plane.api import errors as api_errors
from control_plane.api import node_credentials
from control_plane.api.meta import Object
from control_plane.api.node_credentials import NAMESPACE, REVOCATIONS_CONFIG_MAP
from control_plane.api.resources import CONFIG_MAPS
from control_plane.client import rest
from kubeforge.state import local as states
from kubeforge.state import revocations

DISPLAY_NAME = f"ConfigMap {NAMESPACE}/{REVOCATIONS_CONFIG_MAP}"


async def synchronize(api: rest.Client, state: states.ClusterState, *, dry_run: bool = False) -> bool:
    """Give both records the newer entry for each node, and return whether the cluster's lacked one.

    Either can be behind: the cluster's after a restore, and the state's after another administrator's
    interrupted removal.
    """
    config_map: Object | None = None
    try:
        config_map = await api.get(CONFIG_MAPS, REVOCATIONS_CONFIG_MAP, NAMESPACE)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
    in_cluster = node_credentials.parse_revocations((config_map or {}).get("data") or {})
    merged = node_credentials.merge_revocations(revocations.read(state), in_cluster)
    if dry_run:
        return merged != in_cluster
    revocations.add(state, in_cluster)
    if merged == in_cluster:
        return False
    if config_map is None:
        await api.create(CONFIG_MAPS, node_credentials.revocations_config_map(merged))
    else:
        await api.update(CONFIG_MAPS, {**config_map, "data": node_credentials.format_revocations(merged)})
    return True
