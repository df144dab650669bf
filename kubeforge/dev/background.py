"""Manages background development clusters, each in a subdirectory of the user's state directory.

A running cluster holds a lock. Its PID alone proves nothing, because PIDs are reused.
"""

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from kubeforge import errors
from kubeforge.dev import launch

_LOCK = "lock"
_READY = "ready.json"
_STOP_SECONDS = 15.0
_POLL_SECONDS = 0.02


class Cluster(msgspec.Struct, frozen=True):
    """A running background cluster and its directory."""

    folder: Path
    ready: launch.Ready

    @property
    def port(self) -> int:
        """The API server's port."""
        return int(self.ready.server.rpartition(":")[2])


def default_clusters_dir() -> Path:
    """Return the directory that holds background clusters."""
    base_dir = os.environ.get("XDG_STATE_HOME") or str(Path.home() / ".local" / "state")
    return Path(base_dir) / "kubeforge" / "dev"


def start(options: launch.Options, root: Path) -> Cluster:
    """Start a cluster and wait until it is ready. A failed start leaves nothing behind.

    Raises: errors.DevError.
    """
    root.mkdir(parents=True, exist_ok=True, mode=0o700)
    directory = Path(tempfile.mkdtemp(dir=root))
    descriptor = os.open(directory / _LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    process: subprocess.Popen[bytes] | None = None
    try:
        # The cluster's process inherits the lock and holds it until it exits.
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        with (directory / "log").open("wb") as log:
            process = subprocess.Popen(
                launch.command_line(options, f"--ready-file={directory / _READY}"),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log,
                pass_fds=(descriptor,),
                env=launch.process_environment(),
                start_new_session=True,
            )
        while not (directory / _READY).exists():
            if process.poll() is not None:
                text = (directory / "log").read_text(errors="replace")
                raise errors.DevError(launch.startup_error(text, process.returncode))
            time.sleep(_POLL_SECONDS)
        return _read_cluster(directory)
    except BaseException:
        if process is not None and process.poll() is None:
            process.terminate()
            process.wait()
        shutil.rmtree(directory, ignore_errors=True)
        raise
    finally:
        os.close(descriptor)


def _read_cluster(directory: Path) -> Cluster:
    return Cluster(directory, msgspec.json.decode((directory / _READY).read_bytes(), type=launch.Ready))


def running_clusters(root: Path) -> Iterator[Cluster]:
    """Yield the running clusters, and delete the directories of dead ones."""
    for directory in sorted(root.glob("*/")):
        if _is_lock_held(directory):
            if (directory / _READY).exists():  # else it is starting
                yield _read_cluster(directory)
        else:
            shutil.rmtree(directory, ignore_errors=True)


def _is_lock_held(directory: Path) -> bool:
    try:
        descriptor = os.open(directory / _LOCK, os.O_RDWR)
    except OSError:
        return True  # the directory is still being created
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


def stop(cluster: Cluster) -> None:
    """Stop a cluster and wait for it to exit. Raises: errors.DevError on timeout."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(cluster.ready.pid, signal.SIGTERM)
    deadline = time.monotonic() + _STOP_SECONDS
    while _is_lock_held(cluster.folder):
        if time.monotonic() > deadline:
            raise errors.DevError(
                f"the cluster at {cluster.ready.server} did not stop", hint=str(cluster.folder)
            )
        time.sleep(_POLL_SECONDS)
    shutil.rmtree(cluster.folder, ignore_errors=True)
