"""Reads the API objects that CSI volumes need.

The kubelet mounts an attachable volume only once the Node lists it in volumesAttached and in volumesInUse.
The latter keeps the attach/detach controller from detaching it.

Source: kubernetes pkg/volume/csi/csi_attacher.go, pkg/volume/util/operationexecutor/operation_generator.go
(GenerateVerifyControllerAttachedVolumeFunc).
"""

import asyncio
import base64
import json
from collections.abc import Sequence
from typing import Final

from control_plane.api import errors, meta, resources, v1, volume_names
from control_plane.client import informer, rest
from control_plane.lib.grpc.status import Code
from control_plane.node.kubelet import tokens
from control_plane.node.kubelet.volumes.csi import source as sources
from control_plane.node.kubelet.volumes.payload import VolumeError

_SYNC_SECONDS: Final = 10.0


class Cluster:
    """Provides CSIDriver settings, attachment state, Secrets and tokens."""

    def __init__(
        self,
        client: rest.Client,
        node_name: str,
        node: informer.Informer[v1.Node],
        drivers: informer.Informer,
        token_manager: tokens.TokenManager,
    ) -> None:
        self._client = client
        self._node_name = node_name
        self._node_informer = node
        self._csi_driver_informer = drivers
        self._token_manager = token_manager
        self._informer_changed_event = asyncio.Event()
        for source in (node, drivers):
            source.on_change(lambda _: self._informer_changed_event.set())

    def cached_driver_policy(self, driver: str) -> sources.Policy:
        return sources.policy_from_csi_driver(self._csi_driver_informer.lister.get(driver))

    async def policy(self, driver: str) -> sources.Policy:
        """Returns a driver's CSIDriver settings.

        Raises: VolumeError if the informer does not sync in time.
        """
        try:
            async with asyncio.timeout(_SYNC_SECONDS):
                await self._csi_driver_informer.wait_for_sync()
        except TimeoutError as error:
            raise VolumeError("CSIDrivers has not been synced yet") from error
        return self.cached_driver_policy(driver)

    async def wait_for_attach(self, name: str, driver: str) -> bool:
        """Waits until the volume with this unique name is attached and reported as in use.

        Returns False if its CSIDriver turns out not to require attachment.
        """
        while self.cached_driver_policy(driver).attach_required:
            self._informer_changed_event.clear()
            status = (self._node_informer.lister.get(self._node_name) or {}).get("status") or {}
            attached_volumes = {
                attached_volume["name"] for attached_volume in status.get("volumesAttached") or ()
            }
            if name in attached_volumes and name in (status.get("volumesInUse") or ()):
                return True
            await self._informer_changed_event.wait()
        return False

    async def is_attach_limit_reached(self, source: sources.Source) -> bool:
        """Whether attaching the volume has failed because the node has no free slot."""
        name = volume_names.attachment_name(source.driver, source.handle, self._node_name)
        try:
            attachment = await self._client.get(resources.VOLUME_ATTACHMENTS, name)
        except errors.StatusError, rest.Unavailable:
            return False  # The pod keeps waiting, and the next timeout asks again.
        failure = (attachment.get("status") or {}).get("attachError") or {}
        return bool(failure.get("errorCode") == Code.RESOURCE_EXHAUSTED.value)

    async def publish_context(self, source: sources.Source) -> dict[str, str]:
        """Returns the publish context from the volume's VolumeAttachment.

        Raises: VolumeError.
        """
        name = volume_names.attachment_name(source.driver, source.handle, self._node_name)
        try:
            attachment = await self._client.get(resources.VOLUME_ATTACHMENTS, name)
        except (errors.StatusError, rest.Unavailable) as error:
            raise VolumeError(
                f"volume {source.handle} has GET error for volume attachment {name}: {error}"
            ) from error
        status = attachment.get("status") or {}
        if meta.is_deleting(attachment):
            raise VolumeError("volume attachment is being deleted")
        if not status.get("attached"):
            raise VolumeError(f"volume {source.handle} is not attached for volume attachment {name}")
        return dict(status.get("attachmentMetadata") or {})

    async def secret(self, reference: sources.SecretRef | None) -> dict[str, str]:
        """Returns the data of a referenced Secret.

        Raises: VolumeError.
        """
        if reference is None:
            return {}
        try:
            secret_object = await self._client.get(resources.SECRETS, reference.name, reference.namespace)
        except (errors.StatusError, rest.Unavailable) as error:
            raise VolumeError(
                f"failed to find the secret {reference.name} in the namespace {reference.namespace}: {error}"
            ) from error
        try:
            return {
                key: base64.b64decode(value).decode()
                for key, value in (secret_object.get("data") or {}).items()
            }
        except UnicodeDecodeError as error:
            raise VolumeError(f"secret {reference.name} contains data that is not UTF-8 text") from error

    async def pod_tokens(
        self, pod: v1.Pod, requests: Sequence[v1.ServiceAccountTokenProjection]
    ) -> dict[str, str]:
        """Returns the pod's ServiceAccount tokens by audience, in the format that drivers expect.

        Raises: VolumeError.
        """
        if not requests:
            return {}
        by_audience = {}
        for request in requests:
            try:
                token = await self._token_manager.token(pod, request)
            except (errors.StatusError, rest.Unavailable) as error:
                raise VolumeError(f"failed to get service account token attributes: {error}") from error
            audience = request.get("audience") or ""
            by_audience[audience] = {"token": token.value, "expirationTimestamp": token.expiration}
        return {"csi.storage.k8s.io/serviceAccount.tokens": json.dumps(by_audience, separators=(",", ":"))}
