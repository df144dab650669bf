"""Whether a sandbox's address is still inside its Node's pod CIDR."""

from pathlib import Path

import pytest

from control_plane.node.kubelet.runtime import cni_cache


@pytest.mark.parametrize(("address", "is_foreign"), [("10.244.1.5", False), ("10.244.2.5", True)])
def test_stored_pod_cidr_with_leading_zeros_is_read_as_decimal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, address: str, is_foreign: bool
) -> None:
    monkeypatch.setattr(cni_cache, "DIRECTORY", str(tmp_path))
    (tmp_path / "kubeforge-sandbox-eth0").touch()
    assert cni_cache.has_foreign_address("sandbox", [address], ["010.244.001.0/24"]) is is_foreign
