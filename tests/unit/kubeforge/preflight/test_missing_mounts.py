"""The script that finds a service's disk which is not mounted, with a real findmnt."""

import subprocess
from pathlib import Path

from kubeforge.preflight import missing_mounts, moved_data
from kubeforge.ssh import shell


def test_only_an_unmounted_disk_above_a_services_directory_is_a_problem(tmp_path: Path) -> None:
    disk = tmp_path / "my disk"
    (tmp_path / "link").symlink_to(disk)
    (tmp_path / "node-storage.service").write_text(f"ExecStart=driver \\\n  --path={tmp_path}/link/volumes\n")
    points = ("/", "none", f"{tmp_path}/my", f"{tmp_path}/my\\040disk", "/var/lib/etcd", "/proc/")
    (tmp_path / "fstab").write_text("".join(f"/dev/a {point} ext4 nofail 0 0\n" for point in points))
    script = shell.render(moved_data.UNIT_FLAG + missing_mounts.SCRIPT)
    script = script.replace("/etc/systemd/system", str(tmp_path))
    script = script.replace("findmnt --fstab", f"findmnt --fstab --tab-file {tmp_path}/fstab")
    # /proc stands for an NFS share whose server is down, on which every access hangs.
    script = 'mountpoint() { case $2 in /proc*) echo hangs ;; esac; command mountpoint "$@"; }\n' + script
    output = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout
    assert "hangs" not in output
    (problem,) = missing_mounts.find_problems(missing_mounts.parse(output.splitlines()))
    assert problem.startswith(f"{disk} is not mounted, and has the data of node-storage; mount it")
