"""Checks what a machine with the bundled system packages has to have itself."""

import re
from collections.abc import Iterator, Mapping

import msgspec

from control_plane.lib.tls import trust
from kubeforge.inventory import model
from kubeforge.software.base_tree import contents

OLDEST_SYSTEMD, OLDEST_GLIBC = 249, (2, 34)
"""Our units need that systemd, and containerd's releases that glibc."""
_PACKAGES = {
    "awk": ("gawk", "gawk", "mawk"),
    "sed": ("sed", "sed", "sed"),
    "grep": ("grep", "grep", "grep"),
    "find": ("findutils", "findutils", "findutils"),
    "sha256sum": ("coreutils", "coreutils", "coreutils"),
    "mount": ("util-linux", "util-linux", "mount"),
    "bash": ("bash", "bash", "bash"),
    "flock": ("util-linux", "util-linux", "util-linux"),
    "useradd": ("shadow-utils", "shadow", "passwd"),
    "modprobe": ("kmod", "kmod", "kmod"),
    "mount.nfs": ("nfs-utils", "nfs-client", "nfs-common"),
    "iscsiadm": ("iscsi-initiator-utils", "open-iscsi", "open-iscsi"),
    "lvm": ("lvm2", "lvm2", "lvm2"),
    "cryptsetup": ("cryptsetup", "cryptsetup", "cryptsetup"),
    "crun": ("crun", "crun", "crun"),
    "swanctl": ("strongswan", "strongswan", "charon-systemd strongswan-swanctl"),
}
"""The package that has each program, for each of `_INSTALLERS`."""
_INSTALLERS = ("dnf", "zypper", "apt-get")
_KERNEL_MODULES = ("kernel-modules-extra-$(uname -r)", "kernel-default", "linux-image-$(uname -r)")
"""The cloud images of RHEL 10 and its relatives come without the first."""
_ALWAYS_NEEDED = ("awk", "sed", "grep", "find", "sha256sum", "mount", "useradd")
_VOLUME_PROGRAMS = {"nfs": "mount.nfs", "iscsi": "iscsiadm", "lvm": "lvm", "cryptsetup": "cryptsetup"}
SCRIPT = rt"""
printf lacks_programs=
for name in {[*_PACKAGES, *_INSTALLERS]}; do
  command -v $name >/dev/null || printf '%s ' $name
done; echo
for path in {trust.SYSTEM_BUNDLES}; do [ -s $path ] && echo ca_bundle=yes; done
if [ -e /run/systemd/container ]; then
  echo container=yes
elif [ ! -d /proc/sys/net/bridge ] && command -v modprobe >/dev/null; then
  modprobe --quiet --dry-run br_netfilter 2>/dev/null || echo lacks_br_netfilter=yes
fi
[ "$uid" = 0 ] && [ ! -w /usr/local/bin ] && [ ! -w /usr/local ] && echo read_only_usr=yes
echo "systemd_version=$(systemctl --version 2>/dev/null | head -n 1)"
echo "libc=$(getconf GNU_LIBC_VERSION 2>/dev/null)"
if [ -d {contents.ROOT} ]; then
  echo has_base_trees=yes
  /opt/kubeforge/bin/python3 -IS -c 'import json' 2>/dev/null &&
    echo "base_tree=$(readlink /opt/kubeforge/bin)"
fi
"""
_TREE = re.compile(rf"({contents.ROOT}/[0-9a-f]{{12}})/bin")


class HostPrograms(msgspec.Struct, frozen=True, kw_only=True):
    """What a machine has without KubeForge. A version is 0 or empty if it is not known.

    `base_tree` is the directory of the bundled packages that it uses, if their Python works.
    """

    lacks: frozenset[str] = frozenset()
    has_ca_bundle: bool = True
    is_container: bool = False
    lacks_br_netfilter: bool = False
    has_read_only_usr: bool = False
    systemd: int = 0
    glibc: tuple[int, ...] = ()
    has_base_trees: bool = False
    base_tree: str = ""

    def install_hint(self, packages: tuple[str, str, str]) -> str:
        for installer, package in zip(_INSTALLERS, packages, strict=True):
            if installer not in self.lacks:
                return f"install it with: {installer} install {package}"
        return f"add it to the machine's image; its package is usually {packages[0]}"


def parse(values: Mapping[str, str]) -> HostPrograms:
    systemd = re.match(r"systemd ([0-9]{1,4})", values.get("systemd_version", ""))
    glibc = re.match(r"glibc ([0-9]{1,3})\.([0-9]{1,3})", values.get("libc", ""))
    tree = _TREE.fullmatch(values.get("base_tree", ""))
    return HostPrograms(
        lacks=frozenset(values.get("lacks_programs", "").split()) & {*_PACKAGES, *_INSTALLERS},
        has_ca_bundle="ca_bundle" in values or "lacks_programs" not in values,
        is_container="container" in values,
        lacks_br_netfilter="lacks_br_netfilter" in values,
        has_read_only_usr="read_only_usr" in values,
        systemd=int(systemd[1]) if systemd else 0,
        glibc=tuple(map(int, glibc.groups())) if glibc else (),
        has_base_trees="has_base_trees" in values,
        base_tree=tree[1] if tree else "",
    )


def _needed_programs(
    inventory: model.Inventory, machine: model.Machine, host: HostPrograms
) -> dict[str, str]:
    """Return the programs, each with what needs it."""
    settings = inventory.settings
    needed = dict.fromkeys((*_ALWAYS_NEEDED, *(() if host.is_container else ("modprobe",))), "KubeForge")
    if machine in inventory.control_plane:
        needed |= dict.fromkeys(("bash", "flock"), "the cluster's lock")
    if machine in inventory.cluster:
        needed |= {_VOLUME_PROGRAMS[tool]: "volume_tools" for tool in settings.volume_tools}
        if "crun" in settings.runtimes and not settings.runtimes["crun"].path:
            needed["crun"] = "runtimes.crun"
        if settings.network.encryption == "ipsec":
            needed["swanctl"] = "network.encryption"
    return needed


def find_problems(inventory: model.Inventory, machine: model.Machine, host: HostPrograms) -> Iterator[str]:
    """Yield what a machine with the bundled packages lacks."""
    for program, user in _needed_programs(inventory, machine, host).items():
        if program in host.lacks:
            yield f"{user} needs {program}, which is not bundled; {host.install_hint(_PACKAGES[program])}"
    if host.lacks_br_netfilter:
        hint = host.install_hint(_KERNEL_MODULES)
        yield f"it lacks the kernel module br_netfilter; reboot if the kernel was updated, or {hint}"
    if 0 < host.systemd < OLDEST_SYSTEMD:
        yield f"it has systemd {host.systemd}; use a release that has {OLDEST_SYSTEMD} or newer"
    runs_containerd = machine in inventory.cluster and not inventory.settings.container_runtime.endpoint
    if runs_containerd and () < host.glibc < OLDEST_GLIBC:
        found, oldest = (".".join(map(str, version)) for version in (host.glibc, OLDEST_GLIBC))
        yield f"it has glibc {found}, but containerd needs {oldest}; use a newer release of the distribution"


def find_warnings(host: HostPrograms) -> Iterator[str]:
    if not host.has_ca_bundle:
        hint = host.install_hint(("ca-certificates", "ca-certificates-mozilla", "ca-certificates"))
        yield f"it has no CA bundle, so it cannot pull images from public registries; {hint}"
