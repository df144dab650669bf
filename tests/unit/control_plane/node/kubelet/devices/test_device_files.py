"""The kubelet's state files for devices and ResourceClaims: corrupt files and full disks."""

from pathlib import Path

import pytest

from control_plane.lib.clock import RealClock
from control_plane.node.kubelet.devices.checkpoint import AllocationCheckpoint, DeviceAllocation
from control_plane.node.kubelet.resource_claims.driver import ClaimError
from control_plane.node.kubelet.resource_claims.manager import ClaimManager


@pytest.mark.parametrize("content", ["", "{", "[]"])
def test_kubelet_starts_with_corrupt_device_checkpoints(tmp_path: Path, content: str) -> None:
    checkpoint, claims = tmp_path / "allocations.json", tmp_path / "resource-claims.json"
    checkpoint.write_text(content)
    claims.write_text(content)
    assert AllocationCheckpoint(str(checkpoint)).resource_names == ()
    assert ClaimManager(None, RealClock(), str(tmp_path), "n", print).pod_uids() == set()


def test_failed_device_checkpoint_write_raises_error(tmp_path: Path) -> None:
    checkpoint = AllocationCheckpoint(str(tmp_path / "gone" / "allocations.json"))
    checkpoint.record_allocation("uid", "c", "cards.test/card", DeviceAllocation(("card0",), b""))
    with pytest.raises(FileNotFoundError):
        checkpoint.save(["cards.test/card"])
    assert checkpoint.resource_names == ()
    claims = ClaimManager(None, RealClock(), str(tmp_path / "gone"), "n", print)
    with pytest.raises(ClaimError, match="cannot checkpoint the prepared ResourceClaims"):
        claims._save_checkpoint()
