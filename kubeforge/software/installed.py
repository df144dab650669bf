"""Finds out which packages a machine's units run."""

import re
from collections.abc import Iterable, Mapping

import msgspec

from kubeforge.config import upstream
from kubeforge.software import packages

_UNDO_LOG = "/run/kubeforge-rollout"
# After an interrupted run, the running process can differ from the unit file. The process counts.
# /proc shows its path without symlinks, and /opt may be one.
# The next run reverts a wave that has not passed its checks; see the collection's remote/undo.py.
SCRIPT = rt"""
[ -d {_UNDO_LOG} ] && $as grep -qs '"healthy": false' {_UNDO_LOG}/log.json && reverts=yes || reverts=
for name in etcd containerd {upstream.COMPONENTS}; do
  [ -e /etc/systemd/system/$name.service ] || continue
  path=$(sed -n 's/^ExecStart=\([^ ]*\).*/\1/p' /etc/systemd/system/$name.service 2>/dev/null)
  case $path in {packages.ROOT}/*)
    pid=$(systemctl show --property=MainPID --value $name)
    running=$(readlink /proc/$pid/exe); real_root=$(readlink -f {packages.ROOT})
    case $running in "$real_root"/*) running={packages.ROOT}${{running#"$real_root"}} ;; esac
    case $running in */$name) path=$running ;; esac
  esac
  [ -n "$path" ] && echo "program=$name $path"
  [ -n "$reverts" ] && $as sed -n "s/^ExecStart=\([^ ]*\).*/reverted_program=$name \1/p" \
    {_UNDO_LOG}/files/etc/systemd/system/$name.service 2>/dev/null
done
true
"""
_PACKAGE_PATH_PATTERN = re.compile(
    rf"{packages.ROOT}/[a-z_-]+-([0-9]{{1,9}}(?:\.[0-9]{{1,9}}){{1,3}})-[0-9a-f]+/"
)
_VERSION_LINE_PATTERN = re.compile(r"version-(etcd|containerd)=v?([0-9]{1,9}\.[0-9]{1,9}\.[0-9]{1,9})")


class Program(msgspec.Struct, frozen=True):
    """What a unit runs. Our own services have no version here. Upstream's components have a `directory`.

    `reverted_version` is what it runs again once the next run has reverted an interrupted wave.
    """

    version: str = ""
    from_archive: bool = False
    directory: str = ""
    reverted_version: str = ""


def parse(lines: Iterable[str]) -> dict[str, Program]:
    """Read the output of `end_of_life.SCRIPT` followed by that of `SCRIPT`."""
    programs: dict[str, Program] = {}
    for line in lines:
        if match := _VERSION_LINE_PATTERN.match(line):
            programs[match[1]] = Program(match[2])
        elif line.startswith("program="):
            name, _, path = line.removeprefix("program=").partition(" ")
            match = _PACKAGE_PATH_PATTERN.match(path)
            directory = match[0].rstrip("/") if match and name in upstream.COMPONENTS else ""
            programs[name] = Program(match[1], True, directory) if match else programs.get(name, Program())
        elif line.startswith("reverted_program="):
            name, _, path = line.removeprefix("reverted_program=").partition(" ")
            if name in programs and (match := _PACKAGE_PATH_PATTERN.match(path)):
                programs[name] = msgspec.structs.replace(programs[name], reverted_version=match[1])
    return programs


def upstream_versions(programs: Mapping[str, Program]) -> dict[str, str]:
    """Return the version of each Kubernetes component that runs upstream's binary."""
    return {
        name: program.version
        for name, program in programs.items()
        if name in upstream.COMPONENTS and program.version
    }
