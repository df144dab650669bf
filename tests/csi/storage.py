"""Simulated cloud disks: files that become block devices when they are attached."""

import subprocess
from pathlib import Path


def run(*command: str) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise RuntimeError(f"{' '.join(command)}: {result.stderr.strip()}")
    return result.stdout.strip()


class Storage:
    def __init__(self, directory: Path) -> None:
        self._folder = directory
        self.attached: dict[str, str] = {}

    def disks(self) -> list[str]:
        return sorted(path.name for path in self._folder.iterdir())

    def create(self, disk: str, size: int) -> None:
        """Creates or expands a disk."""
        with (self._folder / disk).open("ab") as stream:
            stream.truncate(size)
        if disk in self.attached:
            run("losetup", "--set-capacity", self.attached[disk])

    def delete(self, disk: str) -> None:
        assert disk not in self.attached, f"{disk} is attached"
        (self._folder / disk).unlink(missing_ok=True)

    def attach(self, disk: str) -> str:
        """The block device; a disk is attached to one machine at a time."""
        assert disk not in self.attached, f"{disk} is attached already"
        self.attached[disk] = run("losetup", "--find", "--show", str(self._folder / disk))
        return self.attached[disk]

    def detach(self, disk: str) -> None:
        if disk in self.attached:
            run("losetup", "--detach", self.attached.pop(disk))

    def close(self) -> None:
        for disk in list(self.attached):
            self.detach(disk)
