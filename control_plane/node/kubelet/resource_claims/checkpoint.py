"""Reads the checkpoint of prepared ResourceClaims, which is upstream's on a node that was just adopted.

Source: kubernetes pkg/kubelet/cm/dra/state.
"""

import logging
import os

import msgspec

from control_plane.node.kubelet import newest_checkpoint

log = logging.getLogger(__name__)


class Device(msgspec.Struct, frozen=True):
    """A prepared device. Empty ``requests`` means that it serves all of the ResourceClaim's requests."""

    driver: str
    pool: str
    name: str
    requests: tuple[str, ...]
    cdi: tuple[str, ...]
    share_id: str = ""

    def serves_request(self, request: str) -> bool:
        """Whether the device serves ``request`` or one of its subrequests. An empty name matches all."""
        return (
            not request
            or not self.requests
            or request in (request.partition("/")[0] for request in self.requests)
        )


class Claim(msgspec.Struct):
    """A ResourceClaim's state on this node. ``devices`` is set once all ``drivers`` have prepared it.

    ``entries`` maps pod UIDs to the ``spec.resourceClaims`` entries that refer to it. ``asked`` lists the
    drivers that may have received a prepare call, and is None in checkpoints of earlier releases.
    """

    namespace: str
    name: str
    drivers: tuple[str, ...] = ()
    devices: tuple[Device, ...] | None = None
    entries: dict[str, list[str]] = {}
    asked: tuple[str, ...] | None = None


class _UpstreamDevice(msgspec.Struct, rename="pascal"):
    pool_name: str
    device_name: str
    request_names: tuple[str, ...] | None = None
    cdi: tuple[str, ...] | None = msgspec.field(name="CDIDeviceIDs", default=None)
    share_id: str | None = msgspec.field(name="ShareID", default=None)


class _UpstreamDriver(msgspec.Struct, rename="pascal"):
    devices: list[_UpstreamDevice] | None = None


class _UpstreamClaim(msgspec.Struct, rename="pascal"):
    namespace: str
    claim_name: str
    uid: str = msgspec.field(name="ClaimUID")
    pod_uids: dict[str, object] | None = msgspec.field(name="PodUIDs", default=None)
    driver_state: dict[str, _UpstreamDriver] | None = None


class _UpstreamData(msgspec.Struct, rename="pascal"):
    claim_info_state_list: list[_UpstreamClaim] | None = None


class _UpstreamFile(msgspec.Struct, rename="pascal"):
    data: str


def _convert_upstream_claim(claim: _UpstreamClaim) -> Claim:
    """Upstream does not record the pods' entry names, so each pod's next sync adds them."""
    drivers = claim.driver_state or {}
    devices = tuple(
        Device(
            name,
            device.pool_name,
            device.device_name,
            device.request_names or (),
            device.cdi or (),
            device.share_id or "",
        )
        for name, driver in drivers.items()
        for device in driver.devices or ()
    )
    is_prepared = all(driver.devices for driver in drivers.values())
    entries: dict[str, list[str]] = {uid: [] for uid in claim.pod_uids or ()}
    return Claim(claim.namespace, claim.claim_name, tuple(drivers), devices if is_prepared else None, entries)


def read_claims(path: str) -> dict[str, Claim]:
    """Returns the ResourceClaims by UID, from ``path`` or from a newer checkpoint of upstream's beside it."""
    upstream_path = os.path.join(os.path.dirname(path), "dra_manager_state")
    path = newest_checkpoint.choose(path, upstream_path)
    try:
        with open(path, "rb") as stream:
            text = stream.read()
        if path != upstream_path:
            return msgspec.json.decode(text, type=dict[str, Claim])
        data = msgspec.json.decode(msgspec.json.decode(text, type=_UpstreamFile).data, type=_UpstreamData)
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        # Each pod's sync prepares its ResourceClaims again, which is idempotent.
        log.error(
            "checkpoint %s is damaged (%s); rebuilding it from the pods on this node. Claims of pods "
            "that were deleted meanwhile stay prepared in their drivers",
            path,
            error,
        )
        return {}
    return {
        claim.uid: _convert_upstream_claim(claim)
        for claim in data.claim_info_state_list or ()
        if claim.pod_uids
    }
