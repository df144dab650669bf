"""Collects a machine's facts with one read-only shell script that needs no Python."""

import ipaddress
import re
from collections.abc import Iterable
from string.templatelib import Template

import msgspec

from control_plane.api import quantity, validation_names
from kubeforge.config import network_plugins, runtimes
from kubeforge.preflight import (
    api_address,
    datastore_state,
    host_network,
    host_programs,
    missing_mounts,
    moved_data,
    proc_network,
    selinux,
    symlinks,
)
from kubeforge.preflight.missing_mounts import MissingMount
from kubeforge.preflight.supported_systems import RELEASES
from kubeforge.software import end_of_life, installed
from kubeforge.ssh import shell
from kubeforge.state import identity
from kubeforge.state.identity import Machine

SCRIPT = Template(r"""
export LC_ALL=C
[ -r /etc/os-release ] && . /etc/os-release
uid=$(id -u)
echo "uid=$uid"
{ [ "$uid" = 0 ] || refusal=$(sudo -n true 2>&1); } && echo sudo=yes || echo sudo=no
case $refusal in *'must have a tty'*) echo sudo_requires_tty=yes ;; esac
echo "os=$ID"
echo "os_version=$VERSION_ID"
echo "os_like=$ID_LIKE"
# The package python3-minimal lacks most of the standard library, including tarfile.
echo "python=$(/usr/bin/python3 -IS -c 'import sys, tarfile; print(*sys.version_info[:2], sep=".")' \
  2>/dev/null || echo none)"
echo "arch=$(uname -m)"
for flag in cx16 lahf_lm popcnt sse4_1 sse4_2 ssse3; do
  [ "$(uname -m)" != x86_64 ] || grep -qw -m1 $flag /proc/cpuinfo || echo lacks_x86_64_v2=yes
done
echo "kernel=$(uname -r)"
echo "hostname=$(uname -n)"
[ -d /run/systemd/system ] && echo systemd=yes || echo systemd=no
awk '/^MemTotal/ {print "memory=" $2 * 1024} /^MemAvailable/ {print "memory_free=" $2 * 1024}' /proc/meminfo
echo "cpus=$(grep -c ^processor /proc/cpuinfo)"
df -Pk /var/lib | awk 'END {print "disk=" $4 * 1024; print "disk_size=" $2 * 1024}'
echo cgroups=$(cat /sys/fs/cgroup/cgroup.controllers 2>/dev/null || awk '$4 == 1 {print $1}' /proc/cgroups)
echo "swap=$(awk 'NR > 1' /proc/swaps | wc -l)"
echo "time=$(date +%s)"
echo "addresses=$(ip -o addr show 2>/dev/null | awk '{sub("/.*", "", $4); printf "%s ", $4}')"
# Addresses that are neither temporary nor deprecated, with their interfaces.
echo "interfaces=$(ip -o addr show scope global 2>/dev/null |
  awk '!/ (temporary|deprecated) / {printf "%s,%s,%s ", $2, $4, / dynamic /}')"
[ "$uid" = 0 ] && as= || as="sudo -n"
echo "identity=$($as cat /etc/kubeforge/machine.json 2>/dev/null | tr -d '\n')"
echo "former=$($as ls /opt/kubeforge/releases 2>/dev/null | head -n 1)"
echo authorities=$(for file in /etc/kubernetes/pki/ca.crt /etc/kubernetes/pki/etcd/ca.crt \
  /etc/haproxy/kubernetes-ca.crt; do $as sha256sum $file 2>/dev/null | cut -d ' ' -f 1; done)
pki=$(unit_flag kubelet cert-dir)
for kind in client server; do
  # A client certificate is of no use without the kubeconfig.
  [ $kind = client ] && ! $as test -e /etc/kubernetes/kubelet.conf && continue
  echo "kubelet_$kind=$($as sed -n '/BEGIN CERT/,/END CERT/p; /END CERT/q' \
    "${pki:-/var/lib/kubelet/pki}/kubelet-$kind-current.pem" 2>/dev/null | grep -v CERT | tr -d '\n')"
done
# The current values of immutable settings.
fixed='cluster-cidr|service-cluster-ip-range|cluster-domain|datastore|etcd-servers'
fixed="$fixed|node-cidr-mask-size[a-z0-9-]*"
units=/etc/systemd/system
echo tunnel=$($as sed -nE 's/^ *--(mode|vxlan-port)=([^ ]*).*/\2/p' $units/kube-network.service 2>/dev/null)
echo flags=$($as sed -nE "s/^ *--($fixed)=([^ ]*).*/\1=\2/p" $units/kube-apiserver.service \
  $units/kube-controller-manager.service $units/cluster-dns.service 2>/dev/null | sort -u
  $as sed -nE -e 's/^clusterDomain: /cluster-domain=/p' -e '/^clusterDNS:$/{n;s/^ *- /cluster-dns=/p}' \
    /var/lib/kubelet/config.yaml 2>/dev/null)
echo own_units=$(find $units -maxdepth 1 -type f -exec grep -l 'Written by KubeForge' {} + 2>/dev/null)
echo other_units=$(find $units -maxdepth 1 -type f -size +0 \
  -exec grep -L 'Written by KubeForge' {} + 2>/dev/null)
# Files of other Kubernetes installations.
while read -r name path; do
  $as test -e "$path" && echo "foreign=$name $path"
done <<END
kubeadm /etc/kubernetes/manifests/kube-apiserver.yaml
kubeadm /var/lib/kubelet/kubeadm-flags.env
k3s /var/lib/rancher/k3s
RKE2 /var/lib/rancher/rke2
MicroK8s /var/snap/microk8s
k0s /var/lib/k0s
END
# Configuration files that are neither ours nor the package defaults.
while read -r path package; do
  $as test -s "$path" || continue
  $as grep -q 'Written by KubeForge' "$path" && continue
  sum=$($as md5sum "$path" | cut -d ' ' -f 1)
  dpkg-query -W -f='${Conffiles}\n' $package 2>/dev/null | grep -qF " $path $sum" && continue
  echo "settings=$package $path"
done <<END
/etc/haproxy/haproxy.cfg haproxy
/etc/keepalived/keepalived.conf keepalived
END
# An etcd that refuses to start without its data leaves other files behind.
$as test -e /var/lib/etcd/member/wal && echo "settings=etcd /var/lib/etcd"
$as test -s /var/lib/kube-apiserver/state.db && echo "sqlite=yes"
for path in /var/lib/etcd /var/lib/containerd /var/lib/kubelet; do
  mountpoint -q $path 2>/dev/null && echo "mount=$path $(df -Pk $path | awk 'END {print $4 * 1024}')"
done
# The file system of containerd's snapshots, whose directory may be a symlink or may not exist yet.
path=$(realpath -m /var/lib/containerd/io.containerd.snapshotter.v1.overlayfs)
while [ -n "$path" ] && [ ! -e "$path" ]; do path=${path%/*}; done
kind=$(findmnt -n -o FSTYPE -T "${path:-/}" 2>/dev/null | tail -n 1)
case $kind in
  zfs) kind="zfs $(cat /sys/module/zfs/version 2>/dev/null)" ;;
  xfs) kind="xfs $(xfs_info "$(findmnt -n -o TARGET -T "${path:-/}" | tail -n 1)" 2>&1 | grep -o ftype=0)" ;;
esac
echo "image_file_system=$kind"
if ! grep -qw overlay /proc/filesystems && ! systemd-detect-virt --quiet --container &&
  command -v modprobe >/dev/null && ! modprobe --quiet --dry-run overlay; then
  echo overlayfs=no
fi 2>/dev/null
network=$(ls /etc/cni/net.d 2>/dev/null | grep -E '[.](conf|conflist|json)$' | head -n 1)
[ -n "$network" ] && echo "network=$network"
echo cni_types=$($as grep -oE '"type": *"[A-Za-z0-9._-]*"' "/etc/cni/net.d/$network" 2>/dev/null |
  cut -d '"' -f 4)
echo pod_ranges=$($as grep -oE '"subnet": *"[^"]*"' /etc/cni/net.d/10-kubeforge.conflist 2>/dev/null |
  cut -d '"' -f 4)
# The network plugin that the machine was set up with.
plugin=$($as cat /etc/kubeforge/network-plugin 2>/dev/null)
[ -z "$plugin" ] && $as test -e $units/kube-network.service && plugin=kubeforge
[ -n "$plugin" ] && echo "network_plugin=$plugin"
# Why nftables does not work. `--check` asks the kernel and changes nothing.
if [ "$uid" != 0 ]; then
  :
elif command -v nft >/dev/null; then
  echo "nftables_error=$(nft --check 'add table ip kubeforge-probe;
    add chain ip kubeforge-probe c { type nat hook postrouting priority 100; };
    add rule ip kubeforge-probe c ct state new masquerade' 2>&1 | grep -m 1 -io 'error.*')"
elif ! systemd-detect-virt --quiet --container && [ ! -d /sys/module/nf_tables ] &&
  ! grep -qw nf_tables_newtable /proc/kallsyms && ! modprobe --quiet --dry-run nf_tables; then
  echo "nftables_error=there is no module nf_tables for kernel $(uname -r)"
fi 2>/dev/null
# ss reads the processes first, so a socket that is opened just then, as during a boot, has no owner.
sockets() {
  sockets=$($as ss "$@")
  [ -n "$sockets" ] || return 0
  if printf '%s\n' "$sockets" | grep -qv users:; then $as ss "$@"; else printf '%s\n' "$sockets"; fi
}
{ sockets -Hltnp | sed 's/^/port /'
  sockets -Hlunp '( sport = :53 or sport = :10253 )' | sed 's/^/udp_port /'
} 2>/dev/null | while read -r key _ _ _ local _ users; do
  pid= name= unit=
  case $users in *pid=*) pid=${users##*pid=}; pid=${pid%%[!0-9]*} ;; esac
  case $users in *'(("'*) name=${users#*'(("'}; name=${name%%'"'*} ;; esac
  [ -n "$pid" ] && for unit in $($as grep -o '[^/]*\.service' "/proc/$pid/cgroup" 2>/dev/null); do :; done
  # Skip a process that has exited in the meantime.
  [ -n "$pid" ] && [ ! -e "/proc/$pid" ] && continue
  echo "$key=$local ${unit:--} ${name:--}"
done
""")
SCRIPT = moved_data.UNIT_FLAG + SCRIPT
SCRIPT += end_of_life.SCRIPT + installed.SCRIPT + host_network.SCRIPT + api_address.SCRIPT
SCRIPT += datastore_state.PREFLIGHT_SCRIPT + selinux.SCRIPT
SCRIPT += host_programs.SCRIPT + proc_network.SCRIPT + symlinks.script()
SCRIPT += moved_data.SCRIPT + missing_mounts.SCRIPT
SCRIPT += t"""
for path in {runtimes.NVIDIA_PATHS}; do
  [ -f $path ] && [ -x $path ] && echo nvidia_runtime=yes
done
echo nvidia_handler=$($as grep -m 1 -E 'runtimes[.]"?nvidia"?]' /etc/containerd/config.toml 2>/dev/null)
echo reserved_memory=$(for kind in kube system; do
  unit_flag kubelet $kind-reserved | grep . ||
    $as sed -n "/^${{kind}}Reserved:/,/^[^ ]/s/^  memory: /memory=/p" \\
      /var/lib/kubelet/config.yaml 2>/dev/null
done | tr -d "'\\"" | sed -nE 's/.*memory=([^,]*).*/\\1/p')
echo hybrid_cgroups=$(cat /sys/fs/cgroup/unified/cgroup.controllers 2>/dev/null)
"""
_UNIT_PATH = re.compile(r"/etc/systemd/system/([\w-]{1,64})\.service(?!\S)", re.ASCII)


def program_checks(paths: Iterable[str]) -> Template:
    """Return the lines to add to SCRIPT that report each path which is not an executable file."""
    return t"\n" + shell.lines(
        t"[ -f {path} ] && [ -x {path} ] || printf 'missing_program=%s\\n' {path}" for path in paths
    )


class Listener(msgspec.Struct, frozen=True):
    """A listening TCP socket, or a UDP socket on a DNS port. `unit` is its systemd unit, if it has one."""

    port: int
    unit: str
    process: str
    address: str = ""
    protocol: str = "tcp"


class FoundFile(msgspec.Struct, frozen=True):
    """A file found on the machine, and the software that it belongs to."""

    what: str
    path: str


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's facts. Sizes are in bytes, `time` is Unix time, and `clock_offset` is in seconds.

    - `disk` is the free part of `disk_size`. `mounts` has the free space of separate file systems.
    - `identity` and `authorities` (CA certificate checksums) identify its cluster.
    - `former` is the release that it can roll back to.
    - `foreign` lists files of another Kubernetes, and `settings` third-party service configuration.
    - `network` is the first CNI configuration, and `network_plugin` the configured plugin.
    - `cni_types` are the plugins that `network` names.
    - `kubelet_client` and `kubelet_server` are the kubelet's certificates in base64.
    - `flags` has the installed services' values for the settings that cannot change.
    - `pod_ranges` are those in which the built-in network gives new pods their addresses.
    - `tunnel_port` is the built-in network's VXLAN port, 0 without a tunnel, or None if it is absent.
    - `beside` maps each address to the other IP family's address on the same interface.
    - `versions` has the minor versions of etcd and containerd, if installed.
    - `own_units` are the services in /etc/systemd/system that KubeForge wrote, and `other_units` the rest.
    - `missing_programs` are the paths that `program_checks` did not find.
    - `os_like` are the distributions that it derives from, and `system_python` is its default Python.
    - `image_file_system` is the type of containerd's file system, with the ZFS version or XFS's `ftype=0`.
    - `hidden_paths` lead through a symlink into a directory that the services cannot see.
    - `moved_data` has the paths, by flag, that installed services use instead of the usual ones.
    - `reserved_memory` is what the installed kubelet's configuration keeps from pods, in bytes.
    - `uses_base_tree` is our decision that it gets the bundled system packages.
    """

    uid: int = -1
    sudo: bool = False
    os: str = ""
    os_version: str = ""
    arch: str = ""
    kernel: str = ""
    hostname: str = ""
    systemd: bool = False
    memory: int = 0
    cpus: int = 0
    disk: int = 0
    disk_size: int = 0
    cgroups: tuple[str, ...] = ()
    swap: int = 0
    time: int = 0
    clock_offset: float = 0.0
    addresses: tuple[str, ...] = ()
    beside: dict[str, str] = {}
    listeners: tuple[Listener, ...] = ()
    memory_free: int = 0
    identity: Machine | None = None
    former: str = ""
    authorities: frozenset[str] = frozenset()
    foreign: tuple[FoundFile, ...] = ()
    settings: tuple[FoundFile, ...] = ()
    network: str = ""
    cni_types: tuple[str, ...] = ()
    network_plugin: str = ""
    kubelet_client: str = ""
    kubelet_server: str = ""
    mounts: dict[str, int] = {}
    flags: dict[str, str] = {}
    pod_ranges: tuple[str, ...] = ()
    tunnel_port: int | None = None
    nftables_error: str = ""
    has_sqlite_data: bool = False
    datastore: datastore_state.State | None = None
    lacks_x86_64_v2: bool = False
    versions: dict[str, str] = {}
    programs: dict[str, installed.Program] = {}
    missing_programs: tuple[str, ...] = ()
    host: host_network.HostNetwork = host_network.HostNetwork()
    api: api_address.ApiAddress = api_address.ApiAddress()
    image_file_system: str = ""
    hidden_paths: dict[str, str] = {}
    lacks_overlayfs: bool = False
    has_nvidia_runtime: bool = False
    has_nvidia_handler: bool = False
    reserved_memory: int = 0
    moved_data: dict[str, str] = {}
    missing_mounts: tuple[MissingMount, ...] = ()
    has_hybrid_cgroups: bool = False
    sudo_requires_tty: bool = False
    selinux_enforcement: selinux.Enforcement = selinux.Enforcement()
    own_units: frozenset[str] = frozenset()
    other_units: frozenset[str] = frozenset()
    os_like: tuple[str, ...] = ()
    system_python: str = ""
    lacks_python: bool = False
    provides: host_programs.HostPrograms = host_programs.HostPrograms()
    uses_base_tree: bool = False

    @property
    def has_etcd_data(self) -> bool:
        return any(file.what == "etcd" for file in self.settings)

    @property
    def is_supported(self) -> bool:
        return (self.os, self.os_version) in RELEASES

    @property
    def is_debian_like(self) -> bool:
        return not {"debian", "ubuntu"}.isdisjoint((self.os, *self.os_like))

    @property
    def has_apt(self) -> bool:
        return self.is_debian_like and "apt-get" not in self.provides.lacks

    @property
    def can_run_roles(self) -> bool:
        """Whether it has a Python for the collection's programs now."""
        return bool(self.provides.base_tree) or (self.has_apt and not self.lacks_python)


def clock_offset(reported_time: float, asked: float, answered: float) -> float:
    """Return a lower bound for a machine's clock skew.

    The machine read its clock at some point between request and response, which can be far apart.
    """
    return reported_time - min(max(reported_time, asked), answered)


def parse(text: str) -> Facts:
    """Parse the script's output, ignoring unknown lines and malformed values."""
    text = "\n".join((text, *proc_network.as_script_lines(text.splitlines())))
    values: dict[str, str] = {}
    listeners: list[Listener] = []
    files: dict[str, list[FoundFile]] = {"foreign": [], "settings": []}
    mounts: dict[str, int] = {}
    missing_programs: list[str] = []
    for line in text.splitlines():
        key, separator, value = line.partition("=")
        if not separator:
            continue
        if key in ("port", "udp_port"):
            local_address, unit, process = (*value.split(" ", 2), "-", "-")[:3]
            host, _, port = local_address.rpartition(":")
            if re.fullmatch(r"[0-9]{1,5}", port):
                # ss prints 127.0.0.53%lo:53, [::1]:53 and [::ffff:127.0.0.1]:53.
                address = host.partition("%")[0].strip("[]").removeprefix("::ffff:")
                protocol = "tcp" if key == "port" else "udp"
                listeners.append(Listener(int(port), "" if unit == "-" else unit, process, address, protocol))
            continue
        software, _, path = value.partition(" ")
        if key in files:
            files[key].append(FoundFile(software, path))
        elif key == "missing_program":
            missing_programs.append(value)
        elif key == "mount":
            mounts[software] = _parse_number(path)
        else:
            values[key] = value.strip()

    def parse_int(key: str) -> int:
        return _parse_number(values.get(key, ""))

    return Facts(
        uid=parse_int("uid") if values.get("uid") else -1,
        sudo=values.get("sudo") == "yes",
        os=values.get("os", ""),
        os_version=values.get("os_version", ""),
        os_like=tuple(values.get("os_like", "").split()),
        system_python=values.get("python", ""),
        lacks_python=values.get("python") == "none",
        arch=values.get("arch", ""),
        kernel=values.get("kernel", ""),
        hostname=values.get("hostname", ""),
        systemd=values.get("systemd") == "yes",
        memory=parse_int("memory"),
        cpus=parse_int("cpus"),
        disk=parse_int("disk"),
        disk_size=parse_int("disk_size"),
        cgroups=tuple(values.get("cgroups", "").split()),
        swap=parse_int("swap"),
        time=parse_int("time"),
        addresses=tuple(values.get("addresses", "").split()),
        beside=_other_family_addresses(values.get("interfaces", "").split()),
        listeners=tuple(dict.fromkeys(listeners)),
        memory_free=parse_int("memory_free"),
        identity=_parse_identity(values.get("identity", "")),
        former=former if identity.is_release_name(former := values.get("former", "")) else "",
        authorities=frozenset(values.get("authorities", "").split()),
        foreign=tuple(files["foreign"]),
        settings=tuple(files["settings"]),
        network=values.get("network", ""),
        cni_types=tuple(values.get("cni_types", "").split()),
        network_plugin=values.get("network_plugin", ""),
        kubelet_client=values.get("kubelet_client", ""),
        kubelet_server=values.get("kubelet_server", ""),
        mounts=mounts,
        missing_programs=tuple(missing_programs),
        host=host_network.parse(text.splitlines()),
        api=api_address.parse(values),
        image_file_system=values.get("image_file_system", ""),
        hidden_paths=symlinks.parse(text.splitlines()),
        has_nvidia_runtime=values.get("nvidia_runtime") == "yes",
        has_nvidia_handler=bool(values.get("nvidia_handler")),
        reserved_memory=sum(map(_parse_quantity, values.get("reserved_memory", "").split()[:2])),
        moved_data=moved_data.parse(text.splitlines()),
        missing_mounts=missing_mounts.parse(text.splitlines()),
        has_hybrid_cgroups=bool(values.get("hybrid_cgroups")),
        lacks_overlayfs=values.get("overlayfs") == "no",
        sudo_requires_tty=values.get("sudo_requires_tty") == "yes",
        selinux_enforcement=selinux.parse(values),
        provides=host_programs.parse(values),
        own_units=frozenset(_UNIT_PATH.findall(values.get("own_units", ""))),
        other_units=frozenset(_UNIT_PATH.findall(values.get("other_units", ""))),
        nftables_error=values.get("nftables_error", ""),
        has_sqlite_data=values.get("sqlite") == "yes",
        datastore=datastore_state.parse(text.splitlines()),
        lacks_x86_64_v2="lacks_x86_64_v2" in values,
        versions=end_of_life.parse(text.splitlines()),
        programs=installed.parse(text.splitlines()),
        tunnel_port=_tunnel_port(values.get("tunnel", "")),
        pod_ranges=tuple(filter(_is_network, values.get("pod_ranges", "").split())),
        flags=dict(word.split("=", 1) for word in values.get("flags", "").split() if "=" in word),
    )


def _parse_quantity(text: str) -> int:
    try:
        return min(max(int(quantity.parse(text)), 0), 2**62)
    except ValueError:
        return 0


def _parse_number(text: str) -> int:
    """Return 0 for anything but a plausible number. awk prints large ones with an exponent."""
    try:
        return int(number) if 0 <= (number := float(text)) < 2**62 else 0
    except ValueError:
        return 0


def _tunnel_port(flags: str) -> int | None:
    if not (match := re.fullmatch(r"routes\b.*|(vxlan)(?: ([0-9]{1,5}))?", flags)):
        return None
    port = int(match[2] or network_plugins.VXLAN_PORT) if match[1] else 0
    return port if port < 2**16 else None


def _is_network(text: str) -> bool:
    try:
        return str(ipaddress.ip_network(text)) == text and "%" not in text
    except ValueError:
        return False


def _is_usable_address(text: str) -> bool:
    """Return whether this is the canonical form of an address at which other machines could reach one."""
    if not text or validation_names.canonical_ip(text) != text:
        return False
    address = ipaddress.ip_address(text)
    return not (address.is_link_local or address.is_multicast)


def _other_family_addresses(words: list[str]) -> dict[str, str]:
    """Map each address to the other IP family's address on the same interface.

    Host addresses (/32 and /128, from DHCP or a VIP) rank last, and dynamic addresses rank after static ones.
    """
    entries = [word.split(",") for word in words if word.count(",") == 2]
    ranked = [
        (address.endswith(("/128", "/32")), is_dynamic == "1", address, interface)
        for interface, address, is_dynamic in entries
        if _is_usable_address(address.partition("/")[0])
    ]
    best = {(interface, ":" in address): address for _, _, address, interface in sorted(ranked, reverse=True)}
    return {
        address.partition("/")[0]: other.partition("/")[0]
        for _, _, address, interface in ranked
        if (other := best.get((interface, ":" not in address)))
    }


def _parse_identity(text: str) -> identity.Machine | None:
    """Parse the identity file. If it is damaged, the CA's checksum still identifies the cluster."""
    return identity.parse_machine(text)
