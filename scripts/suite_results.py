"""Keeps each suite's latest result in build/results.json, so that `make test-all` can continue.

A result belongs to a digest of the committed files, so it stays valid after a rebase that changes no file.
"""

import contextlib
import dataclasses
import fcntl
import json
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

RECORD = "build/results.json"


@dataclass(frozen=True)
class Entry:
    """A suite's latest result."""

    result: str
    note: str
    commit: str
    digest: str
    date: str
    seconds: int
    #: Whether it ran with FULL=1.
    full: bool


@dataclass(frozen=True)
class Code:
    commit: str
    digest: str


class UnknownCode(Exception):
    """The files are not those of a commit."""


def _git(root: Path, *arguments: str) -> str:
    # `sudo make` runs in a checkout of another user, whose code it executes anyway.
    command = ["git", "--no-optional-locks", "-c", f"safe.directory={root}", "-C", str(root), *arguments]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout
    except FileNotFoundError as error:
        raise UnknownCode("git is not installed") from error
    except subprocess.CalledProcessError as error:
        reason = error.stderr.partition("\n")[0]
        raise UnknownCode(f"git finds no commit here ({reason})") from error


def current_code(root: Path) -> Code:
    """Raises: UnknownCode outside git, and with uncommitted changes."""
    if Path(_git(root, "rev-parse", "--show-toplevel").strip()) != root.resolve():
        raise UnknownCode("this directory is not a git checkout")
    commit = _git(root, "rev-parse", "--short=8", "HEAD").strip()
    status = _git(root, "status", "--porcelain", "--untracked-files=normal").splitlines()
    if status:
        raise UnknownCode(f"there are uncommitted changes, such as in {min(line[3:] for line in status)}")
    return Code(commit, digest=_git(root, "rev-parse", f"{commit}^{{tree}}").strip())


def read(root: Path) -> dict[str, Entry]:
    if not (root / RECORD).exists():
        return {}
    return {name: Entry(**fields) for name, fields in json.loads((root / RECORD).read_text()).items()}


@contextlib.contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Several runs may record at once."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def record(root: Path, name: str, entry: Entry) -> None:
    """Leaves the old or the new record after a power cut."""
    path = root / RECORD
    with _locked(path.parent):
        entries = {
            suite: dataclasses.asdict(latest) for suite, latest in (read(root) | {name: entry}).items()
        }
        temporary = path.with_suffix(".tmp")
        with temporary.open("w") as file:
            json.dump(entries, file, indent=2)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
