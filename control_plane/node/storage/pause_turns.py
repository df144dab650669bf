"""Lets the volumes of one namespace pause their pods one after the other, across all nodes.

So a workload has one replica frozen at a time, whichever controller owns its pods. A node labels its own
PersistentVolume, and then looks for other labels. Of two that do so at once, at least one sees the other and
steps back. A label expires, and a node waits only so long for other nodes, so none can stop another's copies.
"""

import asyncio
import contextlib
import logging
import random
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from control_plane.api import errors, meta
from control_plane.api.node_storage import DRIVER
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from control_plane.client import config, rest
from control_plane.lib.volume_copies import records
from control_plane.lib.volume_copies.messages import VolumeError

log = logging.getLogger(__name__)

LABEL: Final = f"{DRIVER}/pausing-until"
"""Its value is in POSIX seconds."""
MAX_WAIT_SECONDS: Final = 900.0
_SLACK_SECONDS: Final = 30
"""For slow requests, and for clocks that differ."""
_REST_SECONDS: Final = 2.0
"""For a thawed replica to catch up before the next one is frozen."""


@contextlib.contextmanager
def turn(kubeconfig: str, volume: str, seconds: int) -> Iterator[None]:
    """Waits until the volume's pods may be frozen for ``seconds``. Raises: VolumeError."""
    _call(kubeconfig, lambda client: _acquire(client, volume, seconds))
    try:
        yield
        time.sleep(_REST_SECONDS)
    finally:
        try:
            _call(kubeconfig, lambda client: _set_label(client, volume, None))
        except VolumeError as error:
            log.warning("the next pause in the namespace of %s has to wait: %s", volume, error)


def read_policy(kubeconfig: str, volume: str) -> records.Policy:
    """Returns what the volume's PVC asks for. Raises: VolumeError."""

    async def read(client: rest.Client) -> records.Policy:
        claim = records.claim_of(await client.get(PERSISTENT_VOLUMES, volume))
        return records.policy_of(await client.get(PERSISTENT_VOLUME_CLAIMS, claim.name, claim.namespace))

    return _call(kubeconfig, read)


def _call[ResultT](kubeconfig: str, work: Callable[[rest.Client], Awaitable[ResultT]]) -> ResultT:
    async def run() -> ResultT:
        async with rest.Client(config.load_kubeconfig(kubeconfig), "node-storage") as client:
            return await work(client)

    try:
        return asyncio.run(run())
    except (rest.Unavailable, errors.StatusError, config.ConfigError) as error:
        raise VolumeError(f"the pause of the pods cannot be arranged with the API server: {error}") from error


async def _acquire(client: rest.Client, volume: str, seconds: int) -> None:
    patience = time.monotonic() + MAX_WAIT_SECONDS
    while True:
        own = await client.get(PERSISTENT_VOLUMES, volume)
        # Another copy of the same volume, or of another volume of the same pod, would thaw this one's pods.
        only_this_node = time.monotonic() > patience
        if not _is_pausing(own) and not await _has_rival(client, own, only_this_node=only_this_node):
            try:
                until = str(int(time.time()) + seconds + _SLACK_SECONDS)
                await _set_label(client, volume, until, meta.resource_version_of(own))
            except errors.StatusError as error:
                if not errors.is_conflict(error):
                    raise
            else:
                if not await _has_rival(client, own, only_this_node=only_this_node):
                    return
                await _set_label(client, volume, None)
        if time.monotonic() > patience + MAX_WAIT_SECONDS:
            raise VolumeError("other copies of this namespace's volumes keep pausing pods on this node")
        await asyncio.sleep(random.uniform(0.2, 2.0))


async def _has_rival(client: rest.Client, own: meta.Object, *, only_this_node: bool) -> bool:
    return any(
        _is_pausing(pv)
        and meta.name_of(pv) != meta.name_of(own)
        and _namespace_of(pv) == _namespace_of(own)
        and (records.node_of(pv) == records.node_of(own) or not only_this_node)
        for pv in (await client.list(PERSISTENT_VOLUMES, label_selector=LABEL)).items
    )


def _namespace_of(pv: meta.Object) -> str:
    return (pv["spec"].get("claimRef") or {}).get("namespace") or ""


def _is_pausing(pv: meta.Object) -> bool:
    until = meta.labels_of(pv).get(LABEL, "")
    longest = records.MAX_PAUSE_SECONDS + 2 * _SLACK_SECONDS
    return until.isdecimal() and 0 < int(until) - time.time() <= longest


async def _set_label(client: rest.Client, volume: str, value: str | None, version: str = "") -> None:
    metadata = {"labels": {LABEL: value}, **({"resourceVersion": version} if version else {})}
    await client.patch(PERSISTENT_VOLUMES, volume, {"metadata": metadata})
