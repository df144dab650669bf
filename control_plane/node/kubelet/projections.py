"""Supplies ServiceAccount tokens, ClusterTrustBundles and pod certificates to projected volumes.

Source: kubernetes pkg/volume/projected/projected.go (collectData).
"""

import asyncio
from collections.abc import Callable, Mapping

from control_plane.api import errors, meta, v1
from control_plane.client import rest
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import pod_certificates, tokens, trust_bundles
from control_plane.node.kubelet.volumes import payload


class Projections:
    """Routes each projected source to the manager for its type."""

    def __init__(
        self,
        token_manager: tokens.TokenManager,
        bundles: trust_bundles.TrustBundles,
        certificates: pod_certificates.PodCertificates,
    ) -> None:
        self._token_manager = token_manager
        self._trust_bundles = bundles
        self._pod_certificates = certificates

    async def projected_files(
        self, pod: v1.Pod, volume: str, index: int, part: v1.VolumeProjection
    ) -> Mapping[str, str] | None:
        """Returns the files by path for the source at ``index``, or None for other source types.

        Raises: VolumeError.
        """
        if part.get("serviceAccountToken"):
            token = part["serviceAccountToken"]
            try:
                return {token["path"]: (await self._token_manager.token(pod, token)).value}
            except (errors.StatusError, rest.Unavailable) as error:
                raise payload.VolumeError(f"failed to fetch token: {error}") from error
        if part.get("clusterTrustBundle"):
            bundle = part["clusterTrustBundle"]
            return {bundle["path"]: await self._trust_bundles.trust_anchors_pem(meta.uid_of(pod), bundle)}
        if part.get("podCertificate"):
            source = part["podCertificate"]
            files = await self._pod_certificates.credentials(pod, volume, index, source)
            return payload.pod_certificate_files(source, files.key, files.chain)
        return None

    def forget(self, uid: str) -> None:
        for manager in (self._token_manager, self._trust_bundles, self._pod_certificates):
            manager.forget(uid)


def build_projections(
    client: rest.Client,
    group: asyncio.TaskGroup,
    clock: Clock,
    token_manager: tokens.TokenManager,
    *,
    node_name: str,
    node: Callable[[], v1.Node | None],
    wake: Callable[[set[str]], None],
    record: pod_certificates.Record,
) -> Projections:
    """Builds the managers. ``wake`` receives the UIDs of the pods whose files may have changed."""
    certificates = pod_certificates.PodCertificates(
        client, group, clock, node_name=node_name, node=node, wake=wake, record=record
    )
    return Projections(token_manager, trust_bundles.TrustBundles(client, group, clock, wake), certificates)
