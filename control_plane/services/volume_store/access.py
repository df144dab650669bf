"""Decides what a client may do with a repository, and keeps the summary on the PersistentVolumes."""

import asyncio
import datetime
import enum
import re
import threading
import time
from collections.abc import Awaitable, Callable, Collection
from typing import Final

import msgspec

from control_plane.api import errors, meta, node_credentials
from control_plane.api.node_storage import NODE_LABEL
from control_plane.api.resources import CONFIG_MAPS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from control_plane.client import config, rest
from control_plane.lib.volume_copies import messages, records

FAILURES: Final = (rest.Unavailable, errors.StatusError, config.ConfigError)
_CACHE_SECONDS: Final = 10.0
_MAX_CACHED: Final = 10_000


class Level(enum.IntEnum):
    NONE = 0
    READ = 1
    """A node with a grant."""
    APPEND = 2
    """The volume's node."""
    FULL = 3
    """This service's own restic."""


class Node(msgspec.Struct, frozen=True):
    """A node's storage service, and when its certificate was issued, in POSIX seconds."""

    name: str
    issued_at: float


def identify(user: str, groups: tuple[str, ...], not_before: float) -> Node | None:
    """Returns the node of a client certificate, or None if it is not that of a storage service."""
    name = node_credentials.node_of(user, groups)
    expected_user, group = node_credentials.service_identity("node-storage", name)
    if user != expected_user or group not in groups or not re.fullmatch(messages.NODE_PATTERN, name):
        return None
    return Node(name, not_before + node_credentials.BACKDATE_SECONDS)


def is_allowed(level: Level, method: str, kind: str) -> bool:
    """Whether a request for one of restic's files is allowed. Only locks are a node's to delete."""
    if method in ("GET", "HEAD"):
        return level >= Level.READ
    if kind == "locks" or (method == "POST" and kind in ("data", "index", "snapshots")):
        return level >= Level.APPEND
    return level == Level.FULL


class Cluster:
    """The API calls, for use from any thread. Methods raise ``FAILURES``."""

    def __init__(self, kubeconfig: str) -> None:
        self._kubeconfig = kubeconfig
        self._lock = threading.Lock()
        self._allowed_until: dict[tuple[Node, str], float] = {}

    def _call[ResultT](self, work: Callable[[rest.Client], Awaitable[ResultT]]) -> ResultT:
        async def run() -> ResultT:
            async with rest.Client(config.load_kubeconfig(self._kubeconfig), "volume-store") as client:
                return await work(client)

        return asyncio.run(run())

    def _remember(self, key: tuple[Node, str], check: Callable[[], bool]) -> bool:
        """Caches only permissions, so that a node can use a volume as soon as it has it."""
        if time.monotonic() < self._allowed_until.get(key, 0.0):
            return True
        if not check():
            return False
        with self._lock:
            if len(self._allowed_until) >= _MAX_CACHED:
                self._allowed_until.clear()
            self._allowed_until[key] = time.monotonic() + _CACHE_SECONDS
        return True

    def is_member(self, node: Node) -> bool:
        """Whether the certificate has not been revoked with its machine."""

        async def check(client: rest.Client) -> bool:
            name, namespace = node_credentials.REVOCATIONS_CONFIG_MAP, node_credentials.NAMESPACE
            config_map = await _or_none(client.get(CONFIG_MAPS, name, namespace)) or {}
            revocation = node_credentials.parse_revocations(config_map.get("data") or {}).get(node.name)
            return revocation is None or not revocation.covers(node.issued_at)

        return self._remember((node, ""), lambda: self._call(check))

    def owns(self, node: Node, volume: str) -> bool:
        return self._remember((node, volume), lambda: self.own_volume(node, volume) is not None)

    def own_volume(self, node: Node, volume: str) -> meta.Object | None:
        """Returns the PersistentVolume if the node has its data now."""
        pv = self._call(lambda client: _or_none(client.get(PERSISTENT_VOLUMES, volume)))
        return pv if pv and _has_data_on(pv, node) else None

    def volume_names(self) -> list[str]:
        return [meta.name_of(pv) for pv in self._call(lambda client: client.list(PERSISTENT_VOLUMES)).items]

    def jobs(self, node: Node) -> list[messages.Job]:
        async def read(client: rest.Client) -> list[messages.Job]:
            jobs = []
            for pv in (
                await client.list(PERSISTENT_VOLUMES, label_selector=f"{NODE_LABEL}={node.name}")
            ).items:
                if _has_data_on(pv, node):
                    claim, pvc = records.claim_of(pv), None
                    if claim.name:
                        pvc = await _or_none(
                            client.get(PERSISTENT_VOLUME_CLAIMS, claim.name, claim.namespace)
                        )
                    # A retained volume's former name may be another PVC's by now.
                    is_bound = pvc is not None and pvc["spec"].get("volumeName") == meta.name_of(pv)
                    jobs.append(messages.Job(meta.name_of(pv), records.policy_of(pvc if is_bound else None)))
            return jobs

        return self._call(read)

    def record_copy(self, copy: records.Copy) -> None:
        self._annotate(
            copy.volume, {records.LAST_COPY: msgspec.json.encode(copy).decode(), records.FAILURE: None}
        )

    def record_failure(self, volume: str, reason: str) -> None:
        failure = records.Failure(time=datetime.datetime.now(datetime.UTC), reason=reason)
        self._annotate(volume, {records.FAILURE: msgspec.json.encode(failure).decode()})

    def record_proof(self, volume: str, proof: records.Proof, copies: Collection[records.Copy]) -> None:
        """Only the target with the volume's last copy reports, so that several cannot contradict."""
        if pv := self._call(lambda client: _or_none(client.get(PERSISTENT_VOLUMES, volume))):
            last = records.last_copy_of(pv)
            if last is None or any(copy.time >= last.time for copy in copies):
                summary = records.Proof(time=proof.time, machine=proof.machine, failure=proof.failure)
                self._annotate(volume, {records.PROOF: msgspec.json.encode(summary).decode()})

    def _annotate(self, volume: str, annotations: dict[str, str | None]) -> None:
        patch = {"metadata": {"annotations": annotations}}
        self._call(lambda client: client.patch(PERSISTENT_VOLUMES, volume, patch))


def _has_data_on(pv: meta.Object, node: Node) -> bool:
    name = meta.name_of(pv)
    return (
        records.node_of(pv) == node.name
        and pv["spec"]["csi"]["volumeHandle"] == name
        and re.fullmatch(records.VOLUME_PATTERN, name) is not None
        and not records.is_being_deleted(pv)
    )


async def _or_none(request: Awaitable[meta.Object]) -> meta.Object | None:
    try:
        return await request
    except errors.StatusError as error:
        if errors.is_not_found(error):
            return None
        raise
