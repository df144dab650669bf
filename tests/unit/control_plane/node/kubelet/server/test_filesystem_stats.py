"""The node's filesystems as cAdvisor's metrics."""

import shutil
from pathlib import Path

from control_plane.node.kubelet.server import filesystem_stats

DISKSTATS = "   8       1 sda1 10 1 800 1500 20 2 1600 2500 3 4000 4500 0 0 0 0\n"


def test_each_local_filesystem_is_reported_once_with_its_disks_counters(tmp_path: Path) -> None:
    volume = tmp_path / "pods/u1/volumes/kubernetes.io~csi/pv/mount"
    volume.mkdir(parents=True)
    (tmp_path / "my data").mkdir()
    mounted = filesystem_stats.parse_mountinfo(
        f"1 0 8:1 / {tmp_path} rw shared:1 - ext4 /dev/sda1 rw\n"
        f"2 1 8:1 /opt {tmp_path} rw - ext4 /dev/sda1 rw\n"
        f"3 1 0:40 / {tmp_path}/my\\040data rw - btrfs /dev/sdb rw\n"
        f"4 1 0:41 / {tmp_path} rw - nfs4 server:/export rw\n"
        f"5 1 8:32 / {volume} rw - xfs /dev/sdc rw\n"
        f"6 1 8:48 / {tmp_path}/unmounted rw - xfs /dev/sdd rw\n"
        f"7 1 0:42 / {tmp_path} rw - tmpfs  rw\n"
    )
    samples = list(filesystem_stats.node_samples(mounted, DISKSTATS))
    assert [labels["device"] for name, labels, _ in samples if name == "fs_limit_bytes"] == [
        "/dev/sda1",
        "/dev/sdb",
    ]
    values = {name: value for name, labels, value in samples if labels["device"] == "/dev/sda1"}
    assert values["fs_limit_bytes"] == shutil.disk_usage(tmp_path).total
    assert (values["fs_reads_total"], values["fs_writes_total"], values["fs_io_current"]) == (10, 20, 3)
    assert (values["fs_read_seconds_total"], values["fs_io_time_seconds_total"]) == (1.5, 4)


def test_filesystem_device_of_path_comes_from_closest_visible_mount() -> None:
    mounted = filesystem_stats.parse_mountinfo(
        "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"
        "2 1 8:16 / /layers rw - ext4 /dev/sdb rw\n"
        "3 2 8:32 / /layers rw - ext4 /dev/sdc rw\n"
    )
    assert filesystem_stats.device_for_path("/layers/snapshots", mounted) == "/dev/sdc"
    assert filesystem_stats.device_for_path("/layers-old", mounted) == "/dev/sda1"
