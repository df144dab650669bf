"""Trust anchors of ClusterTrustBundles, for projected volumes.

The informer starts when the first pod asks: it holds every bundle of the cluster, and few clusters have any.

Source: kubernetes pkg/kubelet/clustertrustbundle/clustertrustbundle_manager.go.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Callable, Iterable
from typing import Final

from control_plane.api import meta, resources, selectors, v1
from control_plane.client import informer, rest
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.certificates import pem
from control_plane.node.kubelet.volumes.payload import VolumeError

_SYNC_SECONDS: Final = 10.0


def select_bundles(
    source: v1.ClusterTrustBundleProjection, bundles: Iterable[meta.Object]
) -> list[meta.Object]:
    """Selects bundles by name, or by signer and labels.

    A missing selector matches nothing, and an empty one matches everything.

    Raises: VolumeError if nothing matches and the source is not optional.
    """
    name = source.get("name")
    if name is not None:
        matches = [bundle for bundle in bundles if meta.name_of(bundle) == name]
        problem = f'clustertrustbundle.certificates.k8s.io "{name}" not found'
    else:
        selector = selectors.from_label_selector(source.get("labelSelector"))
        matches = [
            bundle
            for bundle in bundles
            if (bundle.get("spec") or {}).get("signerName") == source.get("signerName")
            and selector.matches(meta.labels_of(bundle))
        ]
        problem = "combination of signerName and labelSelector matched zero ClusterTrustBundles"
    if not matches and not source.get("optional"):
        raise VolumeError(problem)
    return matches


def trust_anchors_pem(bundles: Iterable[meta.Object], salt: bytes) -> str:
    """Returns the unique certificates, shuffled by ``salt`` so that applications cannot rely on the order."""
    blocks = {block for bundle in bundles for block in pem.decode_blocks(bundle["spec"]["trustBundle"])}
    return pem.encode_certificates(sorted(blocks, key=lambda block: hashlib.sha256(salt + block).digest()))


class TrustBundles:
    """Watches ClusterTrustBundles. On a change, ``on_change`` receives the UIDs of the pods that use any."""

    def __init__(
        self,
        client: rest.Client,
        group: asyncio.TaskGroup,
        clock: Clock,
        on_change: Callable[[set[str]], None],
    ) -> None:
        self._informer = informer.Informer(client, resources.CLUSTER_TRUST_BUNDLES, clock=clock)
        self._informer.on_change(lambda _: on_change(set(self._pod_uids)))
        self._task_group = group
        self._task: asyncio.Task[None] | None = None
        self._pod_uids: set[str] = set()
        self._salt = secrets.token_bytes(16)

    async def trust_anchors_pem(self, uid: str, source: v1.ClusterTrustBundleProjection) -> str:
        """Returns the file content for a clusterTrustBundle source.

        Raises: VolumeError.
        """
        if self._task is None:
            self._task = tasks.start_loop(
                "watch-clustertrustbundles", self._informer.run, group=self._task_group
            )
        try:
            async with asyncio.timeout(_SYNC_SECONDS):
                await self._informer.wait_for_sync()
        except TimeoutError as error:
            raise VolumeError("ClusterTrustBundle informer has not yet synced") from error
        self._pod_uids.add(uid)
        try:
            return trust_anchors_pem(select_bundles(source, self._informer.lister.list()), self._salt)
        except ValueError as error:
            raise VolumeError(f"while normalizing trust anchors: {error}") from error

    def forget(self, uid: str) -> None:
        self._pod_uids.discard(uid)
