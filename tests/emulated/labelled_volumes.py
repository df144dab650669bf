"""How an SELinux kernel applies the mount options that a CSI driver gets. Run as root in the VM."""

import asyncio
import os
import tempfile
from pathlib import Path
from typing import Any

from control_plane.node.kubelet.volumes import manager
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from tests.csi.driver import NodeDriver
from tests.csi.node_volumes import NodeVolumes

LEVEL = {"level": "s0:c1,c2"}


class Driver(NodeDriver):
    """A driver whose disks are in memory."""

    def _NodeStageVolume(self, request: Any) -> csi.NodeStageVolumeResponse:
        options = ",".join(request.volume_capability.mount.mount_flags)
        self._run("mount", "-t", "tmpfs", "-o", options, "disk", request.staging_target_path)
        return csi.NodeStageVolumeResponse()


def label_of_new_file(mounted: manager.MountedVolume) -> str:
    path = Path(mounted.path, "file")
    path.touch()
    return os.getxattr(path, "security.selinux").decode().strip("\0")


async def main() -> None:
    directory = Path(tempfile.mkdtemp())
    driver = Driver(str(directory), "n")
    driver.start()
    node = NodeVolumes(directory, driver, Path("/"))
    mounted = await node.start("one", seLinuxOptions=LEVEL)
    assert label_of_new_file(mounted) == "system_u:object_r:container_file_t:s0:c1,c2"
    assert not mounted.relabel
    await node.volumes.unmount_pod("one")
    mounted = await node.start("two", seLinuxOptions=LEVEL, seLinuxChangePolicy="Recursive")
    assert label_of_new_file(mounted) == "system_u:object_r:container_file_t:s0"
    assert mounted.relabel
    await node.volumes.unmount_pod("two")
    await node.close()
    driver.stop()
    print("all labels are right")


if __name__ == "__main__":
    asyncio.run(main())
