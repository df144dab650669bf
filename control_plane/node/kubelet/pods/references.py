"""Resolves a pod's ConfigMaps, Secrets, PVCs and projected credentials. They need an API server."""

import asyncio
import contextlib
import re
from collections.abc import Iterable, Mapping

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.node.kubelet.config_map_and_secret_watches import CacheTimeout, ObjectCache
from control_plane.node.kubelet.projections import Projections
from control_plane.node.kubelet.volumes import payload

_NO_API = "no API server is configured"
_IN_USE = "kubernetes.io/pvc-protection"
_GROUP_ANNOTATION = "pv.beta.kubernetes.io/gid"
_PROJECTED = ("serviceAccountToken", "clusterTrustBundle", "podCertificate")


class References:
    """Supplies API objects to the volume manager and to pod syncs."""

    def __init__(
        self, client: rest.Client | None, objects: ObjectCache | None, projections: Projections | None
    ) -> None:
        self._client = client
        self._object_cache = objects
        self._projections = projections
        self._bound_pvc_cache: dict[tuple[str, str], tuple[meta.Object, meta.Object]] = {}

    def register(self, pod: v1.Pod) -> None:
        """Starts watching the pod's ConfigMaps and Secrets."""
        if self._object_cache is not None:
            self._object_cache.register_pod(pod)

    def forget(self, uid: str) -> None:
        if self._object_cache is not None:
            self._object_cache.unregister_pod(uid)
        if self._projections is not None:
            self._projections.forget(uid)
        for key in [key for key in self._bound_pvc_cache if key[0] == uid]:
            del self._bound_pvc_cache[key]

    def prune_unused(self) -> None:
        """Drops what no pod uses any more."""
        if self._object_cache is not None:
            self._object_cache.stop_idle_informers()

    async def all(
        self, pod: v1.Pod, references: Iterable[tuple[str, str]] | None = None
    ) -> dict[tuple[str, str], meta.Object | None]:
        """Returns the pod's ConfigMaps and Secrets, or only ``references``, by kind and name.

        A missing object is None. One that cannot be read is left out, so that only its users wait.
        """
        objects: dict[tuple[str, str], meta.Object | None] = {}

        async def fetch_object(kind: str, name: str) -> None:
            with contextlib.suppress(CacheTimeout):
                objects[kind, name] = await self.lookup(pod, kind, name)

        if self._object_cache is not None:
            needed_refs = payload.referenced_objects(pod) if references is None else references
            await asyncio.gather(*(fetch_object(kind, name) for kind, name in sorted(needed_refs)))
        return objects

    def volume_supplemental_groups(self, uid: str) -> tuple[int, ...]:
        """Returns the groups that the annotations of a pod's PersistentVolumes require for access."""
        gid_annotations = (
            meta.annotations_of(volume).get(_GROUP_ANNOTATION, "")
            for (owner, _), (_, volume) in self._bound_pvc_cache.items()
            if owner == uid
        )
        return tuple(int(text) for text in gid_annotations if re.fullmatch("[0-9]{1,10}", text))

    async def lookup(self, pod: v1.Pod, kind: str, name: str) -> meta.Object | None:
        """A ConfigMap or Secret of the pod's namespace. Raises VolumeError, CacheTimeout."""
        if self._object_cache is None:
            raise payload.VolumeError(f'{kind.lower()} "{name}" cannot be read: {_NO_API}')
        return await self._object_cache.get(kind, meta.namespace_of(pod), name, meta.uid_of(pod))

    async def projected(
        self, pod: v1.Pod, volume: str, index: int, part: v1.VolumeProjection
    ) -> Mapping[str, str] | None:
        """See ``Projections.texts``. Raises VolumeError."""
        if self._projections is not None:
            return await self._projections.projected_files(pod, volume, index, part)
        for source_type in _PROJECTED:
            if part.get(source_type):
                raise payload.VolumeError(f"{source_type} cannot be projected: {_NO_API}")
        return None

    async def claim(self, pod: v1.Pod, name: str) -> tuple[meta.Object, meta.Object]:
        """Returns a bound PVC and its PV. Cached copies are used while the API server is unavailable.

        Raises: VolumeError.
        """
        if self._client is None:
            raise payload.VolumeError(_NO_API)
        key = (meta.uid_of(pod), name)
        try:
            claim = await self._client.get(resources.PERSISTENT_VOLUME_CLAIMS, name, meta.namespace_of(pod))
            if meta.is_deleting(claim) and _IN_USE not in (meta.metadata(claim).get("finalizers") or ()):
                # Without the protection finalizer, the volume can be deleted at any time.
                raise payload.VolumeError("PVC is being deleted")
            bound_pv_name = (claim.get("spec") or {}).get("volumeName") or ""
            if not bound_pv_name or (claim.get("status") or {}).get("phase") != "Bound":
                raise payload.VolumeError("PVC is not bound")
            volume = await self._client.get(resources.PERSISTENT_VOLUMES, bound_pv_name)
            _check_claim_reference(volume, claim)
        except errors.StatusError as error:
            raise payload.VolumeError(str(error)) from error
        except rest.Unavailable as error:
            if key not in self._bound_pvc_cache:
                raise payload.VolumeError(str(error)) from error
            return self._bound_pvc_cache[key]
        self._bound_pvc_cache[key] = claim, volume
        return claim, volume


def _check_claim_reference(volume: meta.Object, claim: meta.Object) -> None:
    """Raises VolumeError unless the PV is bound to this very PVC, and not to another or an earlier one."""
    name, reference = meta.name_of(volume), volume["spec"].get("claimRef")
    if not reference:
        raise payload.VolumeError(
            f"found PV object {name} but it has a nil pv.Spec.ClaimRef "
            "indicating it is not yet bound to the claim"
        )
    if reference.get("uid") != meta.uid_of(claim):
        raise payload.VolumeError(
            f"found PV object {name} but its pv.Spec.ClaimRef.UID {reference.get('uid', '')} "
            f"does not point to claim.UID {meta.uid_of(claim)}"
        )
