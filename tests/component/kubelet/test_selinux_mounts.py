"""CSI requests on a node with SELinux. The machine is a directory, and nothing is mounted."""

from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet.volumes import manager
from tests.csi.driver import NodeDriver
from tests.csi.node_volumes import NodeVolumes
from tests.unit.control_plane.node.kubelet.selinux_root import LABEL, LEVEL, fake_selinux_root

CONTEXT = f'context="{LABEL}"'


@pytest.fixture
def driver(tmp_path: Path) -> Any:
    fake_selinux_root(tmp_path / "machine")
    new_driver = NodeDriver(str(tmp_path), "n", dry=True)
    new_driver.start()
    yield new_driver
    new_driver.stop()


async def test_volume_is_mounted_with_pod_selinux_context(tmp_path: Path, driver: NodeDriver) -> None:
    node = NodeVolumes(tmp_path, driver, tmp_path / "machine")
    mounted = await node.start("one", seLinuxOptions=LEVEL)
    assert node.options() == [["noatime", CONTEXT]] * 2 and not mounted.relabel
    await node.start("same", seLinuxOptions=LEVEL)
    with pytest.raises(manager.MountFailed, match="conflicting SELinux labels of volume pv"):
        await node.start("other", seLinuxOptions={"level": "s0:c9"})
    await node.close()

    # Another kubelet goes by what is mounted.
    node = NodeVolumes(tmp_path, driver, tmp_path / "machine")
    with pytest.raises(manager.MountFailed, match='container_file_t:s0:c1,c2" and ""'):
        await node.start("other", seLinuxOptions=LEVEL, seLinuxChangePolicy="Recursive")
    for uid in ("one", "same"):
        await node.volumes.unmount_pod(uid)
    driver.calls.clear()
    await node.start("other", seLinuxOptions=LEVEL, seLinuxChangePolicy="Recursive")
    assert node.options() == [["noatime"]] * 2
    await node.close()


async def test_driver_without_selinux_mount_gets_no_context_option(
    tmp_path: Path, driver: NodeDriver
) -> None:
    node = NodeVolumes(tmp_path, driver, tmp_path / "machine", supported=False)
    await node.start("one", seLinuxOptions=LEVEL)
    await node.start("other", seLinuxOptions={"level": "s0:c9"})
    assert all(options == ["noatime"] for options in node.options())
    await node.close()
