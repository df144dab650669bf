"""Compares volume backups and restores with restic alone, on the same files and the same MinIO.

    python benchmarks/volume_backups.py [--mebibytes 1024] [--files 100000] [--rounds 3]
    python benchmarks/volume_backups.py --pause 1 10

It needs root, restic and minio. The node, the control plane and MinIO share this computer's cores, so the
control plane's work counts against the node's. The CPU time is that of all of them. The two sides take turns
to go first, and the figures are medians.

With --pause, it measures instead how long a pod stands still for a backup and for a snapshot of volumes of
these sizes in GiB. The pod keeps making the same few changes, and its cgroup's state is read every 2 ms.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import ctypes
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from control_plane.lib.volume_copies import keys, messages
from control_plane.node.storage import cloning
from control_plane.node.storage.backup import contents, disk
from kubeforge.state import encryption, volume_keys
from tests.component.controller_manager.manager import Manager
from tests.component.live_apiserver import Launcher
from tests.component.volume_backup import pods
from tests.component.volume_backup.backup_site import Site
from tests.support import minio

_CLONE_NEWNET = 0x40000000
#: Changes a block of a large file, writes through mmap, and replaces a small file.
_WRITER = """
import mmap, os, time
table, mapping = os.open("large-0", os.O_RDWR), mmap.mmap(os.open("large-1", os.O_RDWR), 4096)
for _ in range(500_000):
    os.pwrite(table, os.urandom(8192), 1 << 20)
    mapping[:8] = os.urandom(8)
    os.close(os.open("new", os.O_CREAT))
    os.rename("new", "small")
    time.sleep(0.01)
"""


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    traffic_bytes: float


def use_private_network() -> None:
    """Then the loopback interface counts only this benchmark's traffic."""
    if ctypes.CDLL(None).unshare(_CLONE_NEWNET):
        sys.exit("This benchmark needs root.")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def traffic_bytes() -> int:
    return int(Path("/proc/self/net/dev").read_text().partition(" lo:")[2].split()[0])


def cpu_seconds() -> float:
    """Adds up this process and its descendants, including those that have exited."""
    children, ticks = collections.defaultdict(list), {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            children[int(fields[1])].append(pid := int(path.parent.name))
            ticks[pid] = sum(map(int, fields[11:15]))
    family = [os.getpid()]
    for pid in family:
        family += children[pid]
    return sum(ticks[pid] for pid in family) / os.sysconf("SC_CLK_TCK")


def cost_of(work: Callable[[], object]) -> Cost:
    os.sync()
    cpu, traffic, started = cpu_seconds(), traffic_bytes(), time.monotonic()
    work()
    return Cost(time.monotonic() - started, cpu_seconds() - cpu, traffic_bytes() - traffic)


def write_files(path: Path, mebibytes: int, files: int) -> None:
    path.mkdir()
    for number in range(mebibytes // 16):
        (path / f"large-{number}").write_bytes(os.urandom(16 << 20))
    for number in range(files):
        (directory := path / f"d{number // 1000}").mkdir(exist_ok=True)
        (directory / str(number)).write_bytes(os.urandom(256))


def steps(site: Site, s3: dict[str, str], volume: str) -> dict[str, tuple[Callable[[], object], ...]]:
    """Returns KubeForge's way and restic's own for each step, on a volume that has no copy yet."""
    scratch, made = site.directory / "alone", []
    environment = os.environ | {
        "RESTIC_REPOSITORY": f"s3:{s3['endpoint']}/{minio.BUCKET}/alone/{volume}",
        "RESTIC_PASSWORD": "benchmark",
        "AWS_ACCESS_KEY_ID": s3["access_key"],
        "AWS_SECRET_ACCESS_KEY": s3["secret_key"],
    }

    def alone(node: str, *commands: str) -> None:
        for command in commands:
            arguments = ["restic", "--quiet", f"--cache-dir={scratch / node}", *command.split()]
            subprocess.run(arguments, env=environment, cwd=site.path(volume), check=True)

    def restore() -> None:
        grant = keys.grant(volume_keys.read(site.state)[0], "n2", volume, int(time.time()) + 3600)
        site.agents().ask_node("n2", messages.Stage(volume=volume, copy=made[0], grant=grant, size=0))

    def restore_alone() -> None:
        alone("n2", f"restore latest --target {scratch / 'restored'}")
        disk.sync_file_system(str(scratch))

    return {
        "first copy": (lambda: site.back_up(volume), lambda: alone("n1", "init", "backup .")),
        "unchanged copy": (lambda: made.append(site.back_up(volume)), lambda: alone("n1", "backup .")),
        "restore": (restore, restore_alone),
    }


def measure(site: Site, s3: dict[str, str], options: argparse.Namespace) -> None:
    write_files(files := site.directory / "files", options.mebibytes, options.files)
    costs: dict[str, tuple[list[Cost], list[Cost]]] = collections.defaultdict(lambda: ([], []))
    for number in range(options.rounds):
        files = files.replace(site.path(volume := site.create_volume()))
        for title, ways in steps(site, s3, volume).items():
            for side in (number % 2, 1 - number % 2):
                costs[title][side].append(cost_of(ways[side]))
        site.agents().ask_node("n2", messages.Abort(volume=volume))
        shutil.rmtree(site.directory / "alone")
    for title, sides in costs.items():
        ours, theirs = (Cost(*map(statistics.median, zip(*side, strict=True))) for side in sides)
        print(title)
        for name, first, second in zip(Cost._fields, ours, theirs, strict=True):
            print(f"  {name:14} {first:14,.1f}, restic alone {second:14,.1f}, ratio {first / second:.2f}")


def measure_pause(site: Site, gibibytes: int, rounds: int) -> None:
    """The files have the same random contents, which saves time outside the pause and none within it."""
    path, content = site.path(volume := site.create_volume()), os.urandom(16 << 20)
    for number in range(gibibytes * 64):
        (path / f"large-{number}").write_bytes(content)
    kubeconfig = str(site.server.kubeconfig("system:node-storage:n1", "system:node-storages"))

    def snapshot() -> None:
        (target := path.with_name("snapshot")).mkdir()
        cloning.clone(str(path), str(target), 1 << 50, kubeconfig)
        shutil.rmtree(target)

    with pods.running(path, sys.executable, "-c", _WRITER) as pod:
        for title, copy in (("backup", lambda: site.back_up(volume)), ("snapshot", snapshot)):
            seconds, extra_bytes = zip(*(watch(site, pod, copy) for _ in range(rounds)), strict=True)
            pauses = ", ".join(f"{1000 * each:.0f}" for each in seconds)
            disk_use = f"; {max(extra_bytes) >> 20} MiB set aside" if title == "backup" else ""
            print(f"{gibibytes} GiB, {title}: pauses of {pauses} ms{disk_use}", flush=True)
    shutil.rmtree(path)


def watch(site: Site, pod: pods.Pod, copy: Callable[[], object]) -> tuple[float, int]:
    """Returns how long the pod's cgroup was frozen, and the disk space that a backup then uses."""
    seconds, extra_bytes, woken = 0.0, 0, 0.0
    with concurrent.futures.ThreadPoolExecutor() as pool:
        future, last = pool.submit(copy), time.monotonic()
        while not future.done():
            if last > woken + 2 and not pod.is_frozen():  # No systemd starts it again after its idle exit.
                site.wake_store()
                woken = last
            time.sleep(0.002)
            is_frozen, now = pod.is_frozen(), time.monotonic()
            if is_frozen:
                seconds += now - last
            elif seconds and not extra_bytes:
                extra_bytes = sum(contents.used_bytes(str(it)) for it in pod.volume.parent.glob("paused-*"))
            last = now
        future.result()
    return seconds, extra_bytes


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--mebibytes", type=int, default=1024, help="random data, in files of 16 MiB")
    parser.add_argument("--files", type=int, default=100_000, help="additional files of 256 bytes")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--pause", type=int, nargs="+", metavar="GIB", help="measure the pause instead")
    options = parser.parse_args()
    use_private_network()
    os.environ[encryption.PASSPHRASE_VARIABLE] = "benchmark"
    subprocess.run(["restic", "version"], check=True)
    with tempfile.TemporaryDirectory() as name, minio.serve(Path(name, "minio")) as s3:
        directory = Path(name)
        server = Launcher(directory)()
        manager = Manager(server, directory)
        credentials = {key: s3[key] for key in ("access_key", "secret_key")}
        store = {"endpoint": s3["endpoint"], "path_style": True, "credentials": credentials}
        site = Site(server, directory, f"s3://{minio.BUCKET}/test", store)
        try:
            manager.start("--leader-elect=false", "--controllers=*,-node-lifecycle-controller")
            site.start()
            for gibibytes in options.pause or ():
                measure_pause(site, gibibytes, options.rounds)
            if not options.pause:
                measure(site, s3, options)
        finally:
            site.close()
            manager.stop()
            server.stop()


if __name__ == "__main__":
    main()
