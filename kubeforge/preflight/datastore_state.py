"""What is wrong with the datastore of a machine's API server, for `status` and the preflight checks.

`SCRIPT` runs on the machine, with sudo in `$as` unless it runs as root. Everything else here is pure.
"""

import enum
from collections.abc import Iterable
from string.templatelib import Template

SQLITE_FILE = "/var/lib/kube-apiserver/state.db"


def _script(file: str, condition: Template) -> Template:
    # The API server writes `empty` when it refuses to start; see apiserver/storage/loss_guard.py.
    return t"""
if $as grep -qs datastore=sqlite://{file} /etc/systemd/system/kube-apiserver.service; then
  df -Pk $(dirname {file}) 2>/dev/null | awk 'END {{if (NR > 1 && $4 < 16384) print "datastore_state=full"}}'
  {condition} $as test -s {file} && $as python3 -IS -c '
import sqlite3, sys
try:
    database = sqlite3.connect(f"file:{{sys.argv[1]}}?mode=ro", uri=True)
    is_intact = database.execute("PRAGMA quick_check(1)").fetchone() == ("ok",)
except sqlite3.DatabaseError as error:
    is_intact = isinstance(error, sqlite3.OperationalError)  # It is locked, or the disk is full.
is_intact or print("datastore_state=corrupt")' {file} 2>/dev/null
fi
$as test -e /var/lib/kubeforge/kube-apiserver/empty && echo datastore_state=empty
true
"""


SCRIPT = _script(SQLITE_FILE, t"")
PREFLIGHT_SCRIPT = _script(SQLITE_FILE, t"! systemctl -q is-active kube-apiserver &&")
"""An API server that still runs on a corrupt file must not keep `up` from renewing its certificates."""


class State(enum.Enum):
    """The problems, causes first. A value completes the sentence "The datastore of MACHINE ..."."""

    FULL = "is on a full disk"
    CORRUPT = "is corrupt"
    EMPTY = "is empty"


def parse(lines: Iterable[str]) -> State | None:
    """Read the output of `SCRIPT`; other lines are ignored."""
    names = {line.partition("=")[2].strip() for line in lines if line.startswith("datastore_state=")}
    return next((state for state in State if state.name.lower() in names), None)
