"""Stands in for a pod: a cgroup with real processes, and the mount of its volume."""

import contextlib
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path

from control_plane.node.kubelet.volumes import mounts
from tests.support import waiting

_ROOT = Path("/sys/fs/cgroup")


class Pod:
    def __init__(self, volume: Path) -> None:
        self.volume, uid = volume, str(uuid.uuid4())
        top = _ROOT / "freezer" if (_ROOT / "freezer").exists() else _ROOT
        self.cgroup = top / f"volume-test-{uid[:8]}/pod{uid}"
        self.directory = volume.parent.parent / f"kubelet/pods/{uid}"

    def is_frozen(self) -> bool:
        if (state := self.cgroup / "freezer.state").exists():
            return state.read_text() != "THAWED\n"
        return (self.cgroup / "cgroup.freeze").read_text() == "1\n"

    @contextlib.contextmanager
    def mounted(self) -> Iterator[None]:
        (target := self.directory / "mount").mkdir(parents=True)
        mounts.mount(str(self.volume), str(target), "", mounts.MS_BIND)
        try:
            yield
        finally:
            mounts.unmount(str(target))


@contextlib.contextmanager
def running(volume: Path, *command: str) -> Iterator[Pod]:
    """Runs a command in the volume's directory."""
    pod = Pod(volume)
    pod.cgroup.mkdir(parents=True)
    enter = ["sh", "-c", f'echo $$ >{pod.cgroup}/cgroup.procs; exec "$@"', "sh"]
    try:
        with pod.mounted(), subprocess.Popen([*enter, *(command or ("sleep", "900"))], cwd=volume) as process:
            try:
                waiting.eventually(lambda: (pod.cgroup / "cgroup.procs").read_text(), "the pod's start")
                yield pod
            finally:
                process.kill()
                if (state := pod.cgroup / "freezer.state").exists():
                    state.write_text("THAWED")
    finally:
        waiting.eventually(lambda: pod.cgroup.rmdir() or True, passing=(OSError,))
        pod.cgroup.parent.rmdir()
