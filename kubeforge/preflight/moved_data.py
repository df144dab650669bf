"""Keeps a service from losing the data that a flag has put into another place than the usual one. No I/O.

Earlier releases accepted such flags. Without them, the service would start again with an empty directory.
"""

from collections.abc import Iterable, Iterator
from string.templatelib import Template

from kubeforge.config import fixed_locations
from kubeforge.inventory import model
from kubeforge.ssh import shell

UNIT_FLAG = Template(r"""
unit_flag() {
  $as sed -nE -e 's/ \\$//; s/%%/%/g' -e "s/^ *\"?--$2=([^\"]*)\"?\$/\1/p" \
    /etc/systemd/system/$1.service 2>/dev/null
}
""")
"""A shell function that prints the value of a flag in an installed unit."""
_PLACES = {
    "root-dir": ("kubelet", fixed_locations.KUBELET_ROOT),
    "data-dir": ("etcd", fixed_locations.ETCD_DATA),
    "wal-dir": ("etcd", f"{fixed_locations.ETCD_DATA}/member/wal"),
    "datastore": ("kube-apiserver", fixed_locations.SQLITE_FILE),
}
_ROLE_VARIABLES = {"data-dir": "etcd_data_dir", "datastore": "kube_apiserver_datastore"}
_MAX_PATH_LENGTH = 200
SCRIPT = shell.lines(
    t"path=$(unit_flag {unit} {flag}); path=${{path#sqlite://}}\n"
    t'[ -n "$path" ] && $as test -e "$path" && ! $as test "$path" -ef {usual} &&\n'
    t'  echo moved_data={flag} "$path"'
    for flag, (unit, usual) in _PLACES.items()
)


def parse(lines: Iterable[str]) -> dict[str, str]:
    """Return the paths that are in use instead of the usual ones, by flag."""
    found = (
        line.removeprefix("moved_data=").partition(" ") for line in lines if line.startswith("moved_data=")
    )
    return {flag: path[:_MAX_PATH_LENGTH] for flag, _, path in found if flag in _PLACES}


def find_problems(machine: model.Machine, moved: dict[str, str]) -> Iterator[str]:
    for flag, path in moved.items():
        unit, usual = _PLACES[flag]
        if _ROLE_VARIABLES.get(flag) in machine.variables:
            continue
        steps = f"stop {unit}, and move {path} to {usual}"
        if flag == "datastore":
            steps += " together with its -wal file"
        elif flag != "wal-dir":
            steps = (
                f"run `cp -an {usual}/. {path}/ && mount --rbind {path} {usual}` there, and add that mount "
                "to /etc/fstab"
            )
        yield f"{unit} still has its data in {path}, and would start without it in {usual}; first {steps}"
