"""Shares one cluster among the worker processes of a test run.

The first worker starts it, and stops it once no other uses it. A shared file lock tracks the users, even if
they crash.
"""

import contextlib
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from kubeforge.dev import launch
from kubeforge.testing import journal


class Cluster(msgspec.Struct, frozen=True):
    """Where the cluster of the test run is; `journal` is the file that `journal.Journal` reads."""

    kubeconfig: str
    server: str
    pid: int
    journal: str


@contextlib.contextmanager
def shared_cluster(folder: Path, options: launch.Options) -> Iterator[Cluster]:
    """Yield the cluster that all processes with the same `folder` share, starting it if necessary.

    Raises: errors.DevError.
    """
    folder = folder / "kubeforge"
    folder.mkdir(mode=0o700, exist_ok=True)
    ready_file = folder / "cluster.json"
    running_cluster: launch.RunningCluster | None = None
    users = os.open(folder / "users", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        with _exclusive_lock(folder):
            fcntl.flock(users, fcntl.LOCK_SH)  # waits for a cluster that is shutting down
            cluster = _running_cluster(ready_file)
            if cluster is None:
                running_cluster, cluster = _start_cluster(folder, options)
                ready_file.write_bytes(msgspec.json.encode(cluster))
        yield cluster
    finally:
        if running_cluster is not None:
            fcntl.flock(users, fcntl.LOCK_EX)  # waits for the others
            ready_file.unlink(missing_ok=True)
            running_cluster.stop()
        os.close(users)


@contextlib.contextmanager
def _exclusive_lock(directory: Path) -> Iterator[None]:
    with (directory / "lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _running_cluster(ready_file: Path) -> Cluster | None:
    """The cluster that runs; None when there is none, or its starter has died."""
    try:
        cluster = msgspec.json.decode(ready_file.read_bytes(), type=Cluster)
        os.kill(cluster.pid, 0)
    except FileNotFoundError, ProcessLookupError:
        return None
    return cluster


def _start_cluster(directory: Path, options: launch.Options) -> tuple[launch.RunningCluster, Cluster]:
    journal_path = directory / f"journal-{os.getpid()}"
    arguments = (*options.arguments, *journal.prepare_audit_log_flags(journal_path))
    fault_rules = options.faults or "{}"  # without rules, so that tests can add some
    running_cluster = launch.start(msgspec.structs.replace(options, arguments=arguments, faults=fault_rules))
    return running_cluster, Cluster(
        str(running_cluster.kubeconfig), running_cluster.server, running_cluster.pid, str(journal_path)
    )
