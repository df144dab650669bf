"""Keeps each suite's latest result in tests/results.json, and shows it in the support matrix.

A result belongs to a digest of the committed files, without the record and the table that is generated from
it. So it stays valid when those are committed, and after a rebase that changes no file.

Run as a program, it regenerates the table.
"""

import contextlib
import dataclasses
import fcntl
import hashlib
import json
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from scripts.suite_table import ROOT, Suite, load_suites

RECORD, PAGE = "tests/results.json", "docs/support-matrix.md"
_TABLE = re.compile(r"^\| Suite, without `test-` \|.*\n(?:\|.*\n)*", re.MULTILINE)
_HEADER = (
    "| Suite, without `test-` | Result | Code | Date | Minutes | Budget |\n"
    "| --- | --- | --- | --- | --- | --- |\n"
)


@dataclass(frozen=True)
class Entry:
    """A suite's latest result. Those from before the record have a `release`, and no commit or time."""

    result: str
    note: str = ""
    release: str = ""
    commit: str = ""
    digest: str = ""
    date: str = ""
    seconds: int = 0
    #: Whether it ran with FULL=1.
    full: bool = False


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
    changed = {line[3:] for line in status} - {RECORD, PAGE}
    prose = _TABLE.sub("", _git(root, "show", f"{commit}:{PAGE}"))
    if prose != _TABLE.sub("", (root / PAGE).read_text()):
        changed.add(PAGE)
    if changed:
        raise UnknownCode(f"there are uncommitted changes, such as in {min(changed)}")
    files = _git(root, "ls-tree", "-r", commit).splitlines()
    listing = "\n".join(line for line in files if line.partition("\t")[2] not in (RECORD, PAGE))
    return Code(commit, hashlib.sha256((listing + prose).encode()).hexdigest()[:16])


def read(root: Path) -> dict[str, Entry]:
    return {name: Entry(**fields) for name, fields in json.loads((root / RECORD).read_text()).items()}


@contextlib.contextmanager
def _locked(root: Path) -> Iterator[None]:
    """Several runs may record at once, and a unit test may compare the two files meanwhile."""
    descriptor = os.open((root / RECORD).parent, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _replace(root: Path, name: str, text: str) -> None:
    """Leaves the old or the new content after a power cut, and nothing else that git would list."""
    temporary, status = root / "build/results.tmp", (root / name).stat()
    temporary.parent.mkdir(exist_ok=True)
    with temporary.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    if os.geteuid() == 0:
        os.chown(temporary, status.st_uid, status.st_gid)
    temporary.replace(root / name)


def record(root: Path, name: str, entry: Entry) -> None:
    with _locked(root):
        # One line for each suite, so that git can merge the results of different ones.
        lines = [
            f'  "{suite}": {json.dumps({key: value for key, value in fields.items() if value})}'
            for suite, latest in sorted((read(root) | {name: entry}).items())
            for fields in [dataclasses.asdict(latest)]
        ]
        _replace(root, RECORD, "{\n" + ",\n".join(lines) + "\n}\n")
        _replace(root, PAGE, _render_page(root))


def _row(suite: Suite, entry: Entry) -> str:
    result = f"{entry.result.capitalize()}{' with `FULL=1`' * entry.full}. {entry.note}".strip()
    code = f"`{entry.commit}`" if entry.commit else entry.release
    minutes = f"{entry.seconds / 60:.1f}" if entry.commit else ""
    budget = f"{suite.minutes:g}" if suite.minutes else ""
    cells = (f"`{suite.name.removeprefix('test-')}`", result, code, entry.date, minutes, budget)
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells) + "\n"


def _render_page(root: Path) -> str:
    entries = read(root)
    rows = [
        _row(suite, entries.get(name, Entry("has not run")))
        for name, suite in load_suites(root).items()
        if suite.tier or name in entries
    ]
    page, count = _TABLE.subn(lambda _: _HEADER + "".join(rows), (root / PAGE).read_text())
    if count != 1:
        raise ValueError(f"{PAGE} must have one table that starts with: {_HEADER}")
    return page


def is_page_current(root: Path) -> bool:
    with _locked(root):
        return (root / PAGE).read_text() == _render_page(root)


def update_page(root: Path) -> None:
    with _locked(root):
        _replace(root, PAGE, _render_page(root))


if __name__ == "__main__":
    update_page(ROOT)
