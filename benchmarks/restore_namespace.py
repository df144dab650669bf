"""Compares the restore of a namespace of 100 objects with one read of a backup that has 10,000 pods.

    python benchmarks/restore_namespace.py [--pods 10000] [--objects 100] [--rounds 3]

The objects go into a development cluster. The pods are copies of one of its pods in other namespaces, and are
only in the backup. `read` unpacks the backup, checks it, and visits every entry, and `decode` also decodes
them. The figures are medians. The CPU time is that of the installer, without the API server's.

On two shared cores, with a backup of 47 MiB, `read` took 0.18 s of CPU time, `decode` 0.64 s and the restore
0.36 s. Each object also takes two requests to the API, which are most of the elapsed time.
"""

import argparse
import contextlib
import datetime
import io
import itertools
import sqlite3
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from control_plane.api import meta, resources
from control_plane.lib.datastore_files import archive, entries, snapshot
from kubeforge import progress
from kubeforge.backups import restore_preparation
from kubeforge.backups.partial import finding, model
from kubeforge.change import executor
from kubeforge.change.step import Context
from kubeforge.commands import partial_restore
from kubeforge.consent import NO_CONSENT
from kubeforge.dev import launch
from kubeforge.state import local as states
from kubeforge.volumes.agents import Agents
from tests.component.dev.effects_site import Site


def write_backup(site: Site, directory: Path, options: argparse.Namespace) -> Path:
    site.deploy("web")
    site.wait_for_ready(1)
    kinds = itertools.cycle((resources.CONFIG_MAPS, resources.SECRETS))
    for number, resource in zip(range(options.objects - 4), kinds, strict=False):
        site.create(resource, f"object-{number}", data={"key": "dmFsdWUx" * 100})
    root_ca = next(it for it in site.items(resources.CONFIG_MAPS) if "ca.crt" in it["data"])
    states.write_atomic(site.state.pki_dir / "ca.crt", root_ca["data"]["ca.crt"].encode())
    data, (pod,) = directory / "copy.db", site.items()
    snapshot.save(snapshot.Source(sqlite=str(next(directory.rglob("state.db")))), data)
    with contextlib.closing(sqlite3.connect(data)) as database, database:
        for number in range(options.pods):
            other = meta.with_metadata(pod, namespace=f"team-{number % 100}", name=f"pod-{number}")
            row = (f"/registry/pods/{meta.key_of(other)}", entries.encode(other, b"\n"))
            database.execute("INSERT INTO changes VALUES (NULL, ?, ?, 0, 0, 0, NULL)", row)
    archive.write(directory / "backup.tar", archive.Manifest(), data, b"")
    return directory / "backup.tar"


def report(name: str, rounds: int, work: Callable[[int], object]) -> None:
    samples = []
    for number in range(rounds):
        wall, cpu = time.perf_counter(), time.process_time()
        work(number)
        samples.append((time.perf_counter() - wall, time.process_time() - cpu))
    wall, cpu = map(statistics.median, zip(*samples, strict=True))
    print(f"{name:<28}wall_s={wall:.3g}  cpu_s={cpu:.3g}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    for name, default in (("pods", 10_000), ("objects", 100), ("rounds", 3)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as name,
        launch.start(launch.Options(data=Path(name, "data"))) as cluster,
    ):
        site = Site(cluster, Path(name), "shop")
        file, agents = write_backup(site, Path(name), options), Agents(site.inventory(), site.state)

        def decode(_: int) -> None:
            with restore_preparation.open_backup(file) as backup:
                for _key, value in backup.found:
                    with contextlib.suppress(entries.Damaged):
                        entries.decode(value)

        def restore(number: int) -> None:
            request = model.Request(namespace="shop", target=f"copy-{number}", file=str(file))
            observed = partial_restore.observe(agents, request, "", NO_CONSENT, print)
            view, now = progress.PlainReporter(io.StringIO()), datetime.datetime.now(datetime.UTC)
            executor.run(
                Context(state=site.state, reporter=view, now=now), partial_restore.plan(agents, observed)
            )

        print(f"{'backup':<28}mib={file.stat().st_size / 2**20:.3g}")
        report("read", options.rounds, lambda _: restore_preparation.verify_backup(file, ""))
        report("decode", options.rounds, decode)
        report(
            "read the namespace",
            options.rounds,
            lambda _: finding.read(agents.inventory, site.state, str(file), "shop"),
        )
        report("restore the namespace", options.rounds, restore)


if __name__ == "__main__":
    main()
