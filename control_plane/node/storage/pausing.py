"""Freezes the pods of a volume, so that its files are what a power cut would have left.

A pod must never stay frozen. A guard process thaws it at the pause's limit, or when this process exits for
any reason. If both were killed, a record next to the volumes lets their service do so.

Source: docs.kernel.org/admin-guide/cgroup-v2.html (cgroup.freeze), and cgroup-v1/freezer-subsystem.html.
"""

import contextlib
import fcntl
import glob
import logging
import math
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from control_plane.lib.volume_copies import records
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.node.kubelet.probes import pauses
from control_plane.node.storage import directories, pause_turns

log = logging.getLogger(__name__)

CGROUP_ROOT: Final = "/sys/fs/cgroup"
_POD_DIRECTORY: Final = re.compile(r".*?/pods/[0-9a-f-]{32,36}(?=/)")
_V1_FILE, _V2_FILE = "freezer.state", "cgroup.freeze"
_FROZEN: Final = {_V1_FILE: "FROZEN", _V2_FILE: "1"}
_THAWED: Final = {_V1_FILE: "THAWED", _V2_FILE: "0"}
_GUARD: Final = (
    'trap "" HUP INT TERM; timeout -s KILL $0 cat; '
    'while [ $# -gt 0 ]; do [ ! -e "$1" ] || echo $2 >"$1"; shift 2; done'
)
_MAX_DEPTH: Final = 6
_POLL_SECONDS: Final = 0.005
_RECORD_PREFIX: Final = ".frozen-"
_ATTEMPTS: Final = 5


class PauseTooShort(VolumeError):
    def __init__(self, seconds: int, goal: str = "copy the files that have changed") -> None:
        super().__init__(
            f"a pause of {seconds} s is too short to {goal}; raise the PVC's annotation "
            f"{records.PAUSE_SECONDS}"
        )


class _PodsChanged(VolumeError):
    """A pod is starting or stopping, so another attempt may succeed."""


class Pause(NamedTuple):
    """How to pause the pods of the volume at ``path``, for at most ``seconds``."""

    path: str
    seconds: int
    kubeconfig: str
    cgroup_root: str = CGROUP_ROOT

    def run[ResultT](self, work: Callable[[float], ResultT]) -> ResultT:
        """Calls ``work`` while no pod can write, and again if one has started meanwhile.

        ``work`` gets the monotonic deadline, at which it must raise TimeoutError.

        Raises: VolumeError, OSError.
        """
        for _ in range(_ATTEMPTS - 1):
            with contextlib.suppress(_PodsChanged):
                return self._attempt(work)
            time.sleep(1)
        return self._attempt(work)

    def _attempt[ResultT](self, work: Callable[[float], ResultT]) -> ResultT:
        volume = os.path.basename(self.path)
        with contextlib.ExitStack() as stack:
            pods, deadline = dict[str, Path](), math.inf
            if _pod_directories(volume):
                stack.enter_context(pause_turns.turn(self.kubeconfig, volume, self.seconds))
                pods = {pod: _pod_freezer(self.cgroup_root, pod) for pod in _pod_directories(volume)}
                deadline = time.monotonic() + self.seconds
                stack.enter_context(self._frozen(pods))
            while not all(map(_try_to_freeze, pods.values())):
                if time.monotonic() > deadline:
                    raise PauseTooShort(self.seconds, "freeze the pods")
                time.sleep(_POLL_SECONDS)
            try:
                result = work(deadline)
            except TimeoutError:
                raise PauseTooShort(self.seconds) from None
            if _pod_directories(volume) - pods.keys():
                raise _PodsChanged("further pods keep mounting the volume during the pause")
            is_still_frozen = all(map(_is_frozen, pods.values()))
            if time.monotonic() > deadline:
                raise PauseTooShort(self.seconds)
            if not is_still_frozen:
                raise _PodsChanged("another program keeps thawing the pods")
            return result

    @contextlib.contextmanager
    def _frozen(self, pods: dict[str, Path]) -> Iterator[None]:
        directory, volume = os.path.split(self.path)
        record, started = Path(directory, _RECORD_PREFIX + volume), time.time()
        arguments = [text for freezer in pods.values() for text in (str(freezer), _THAWED[freezer.name])]
        with _locked(directory):
            file = record.open("w", encoding="utf-8")
            fcntl.flock(file, fcntl.LOCK_EX)
        guard = ["sh", "-c", _GUARD, str(self.seconds), *arguments]
        with file, subprocess.Popen(guard, stdin=subprocess.PIPE, start_new_session=True):
            try:
                file.write("\n".join(map(str, pods.values())))
                file.flush()
                for pod in pods:
                    pauses.announce(pod, started + self.seconds)
                yield
            finally:
                _set_state(pods.values(), _THAWED)
                record.unlink()
                for pod in pods:
                    pauses.announce(pod, time.time())
                log.info("the pods of %s were paused for %.3f s", volume, time.time() - started)


def thaw_leftovers(directory: str) -> None:
    """Thaws the pods that a killed process has left frozen. ``directory`` has the volumes."""
    with contextlib.suppress(FileNotFoundError), _locked(directory):
        for record in Path(directory).glob(f"{_RECORD_PREFIX}*"):
            with contextlib.suppress(FileNotFoundError, BlockingIOError), record.open() as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                _set_state(map(Path, file.read().splitlines()), _THAWED)
                record.unlink()


@contextlib.contextmanager
def _locked(directory: str) -> Iterator[None]:
    """Keeps a record that is not locked yet from being taken for a leftover."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _pod_directories(volume: str) -> set[str]:
    """Returns the kubelet's directories of the pods that have the volume mounted."""
    pods = set()
    for point in directories.mount_points(volume):
        if not (match := _POD_DIRECTORY.match(point)):
            raise VolumeError(f"the volume is mounted at {point}, which is not a pod's; unmount it there")
        pods.add(match[0])
    return pods


def _pod_freezer(root: str, pod_directory: str) -> Path:
    """Finds the control file with either cgroup driver, in any QoS class, also below ``cgroupRoot``."""
    uid, is_v1 = os.path.basename(pod_directory), os.path.isdir(os.path.join(root, "freezer"))
    top, file = (os.path.join(root, "freezer"), _V1_FILE) if is_v1 else (root, _V2_FILE)
    for depth in range(1, _MAX_DEPTH + 1):
        for name in (f"*-pod{uid.replace('-', '_')}.slice", f"pod{uid}"):
            for path in glob.glob(os.path.join(glob.escape(top), *["*"] * depth, name, file)):
                return Path(path)
    raise _PodsChanged(f"the pod {uid} cannot be paused, because it has no cgroup below {top}")


def _try_to_freeze(freezer: Path) -> bool:
    """Version 1 can miss a task, and tries again only when it is told to."""
    _set_state([freezer], _FROZEN)
    return _is_frozen(freezer)


def _is_frozen(freezer: Path) -> bool:
    try:
        if freezer.name == _V2_FILE:
            return "frozen 1" in freezer.with_name("cgroup.events").read_text()
        return freezer.read_text().strip() == _FROZEN[_V1_FILE]
    except FileNotFoundError:
        return True  # Only an empty cgroup can be removed.


def _set_state(freezers: Iterable[Path], states: dict[str, str]) -> None:
    for freezer in freezers:
        with contextlib.suppress(FileNotFoundError), freezer.open("r+", encoding="ascii") as stream:
            stream.write(states[freezer.name])
