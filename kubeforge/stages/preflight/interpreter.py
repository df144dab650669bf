"""Checks that a machine's services were installed for the Python of its distribution."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeforge.stages.preflight import supported_systems

SCRIPT = """
python=$(readlink /opt/kubeforge/venv/bin/python3) && (
  . /etc/os-release; [ -x "$python" ] && state=present || state=missing
  echo "interpreter=$python $state $ID $VERSION_ID"
)
"""
_LINE = re.compile(r"interpreter=/usr/bin/python(3\.[0-9]{1,3}) (present|missing) (\w{0,32}) ([0-9.]{0,16})")


def describe_problem(lines: Iterable[str]) -> str:
    """Return what is wrong according to the output of `SCRIPT`, or an empty string."""
    if not (match := next(filter(None, map(_LINE.fullmatch, lines)), None)):
        return ""
    version, state, system, release = match.groups()
    expected = supported_systems.PYTHON_VERSIONS.get((system, release), version)
    if state == "missing":
        problem = f"Python {version} was removed, so its services cannot start again"
    elif version != expected:
        problem = f"its services use Python {version}, but {system} {release} has {expected}"
    else:
        return ""
    return f"{problem}. Install them again with: kubeforge up"
