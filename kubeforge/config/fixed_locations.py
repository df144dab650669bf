"""The flags that would move a path or port which other parts of KubeForge rely on, whatever the settings are.

`inventory/moved_ports.py` has those that depend on settings.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

KUBELET_ROOT: Final = "/var/lib/kubelet"
ETCD_DATA: Final = "/var/lib/etcd"
SQLITE_FILE: Final = "/var/lib/kube-apiserver/state.db"


class Location(NamedTuple):
    """`value` is the only one that the flag may have, or empty if it has to stay unset."""

    value: str
    reason: str


_OTHER_DISK = "to use another disk, mount it at that path"
_BACKUPS = "backups, restores and `down` use"
_CREDENTIALS = "joins and CA rotations write the kubelet's credentials there"
_CNI = "the container runtime reads it"
_HAPROXY = "the unit gateway-haproxy reads it"
_FIXED: Final[Mapping[tuple[str, str], Location]] = {
    ("kubelet", "root-dir"): Location(
        KUBELET_ROOT, f"local volumes, CSI drivers, device plugins and `down` rely on it; {_OTHER_DISK}"
    ),
    ("kubelet", "config"): Location(
        f"{KUBELET_ROOT}/config.yaml", "the cluster's settings are in it; add fields to the variable kubelet"
    ),
    ("kubelet", "kubeconfig"): Location("/etc/kubernetes/kubelet.conf", _CREDENTIALS),
    ("kubelet", "bootstrap-kubeconfig"): Location("/etc/kubernetes/bootstrap-kubelet.conf", _CREDENTIALS),
    ("kubelet", "port"): Location("10250", "firewalls, metrics and health checks rely on it"),
    ("kube-proxy", "config"): Location(
        "/etc/kubernetes/kube-proxy.yaml", "the cluster's settings are in it; add fields to proxy_config"
    ),
    ("etcd", "data-dir"): Location(ETCD_DATA, f"{_BACKUPS} it; {_OTHER_DISK}"),
    ("etcd", "wal-dir"): Location("", f"{_BACKUPS} only {ETCD_DATA}; {_OTHER_DISK}"),
    ("kube-apiserver", "datastore"): Location("", f"{_BACKUPS} the datastore of the setting datastore"),
    ("kube-apiserver", "etcd-servers"): Location("", f"{_BACKUPS} the members of the inventory's group etcd"),
    ("metrics-server", "secure-port"): Location("4443", "its Service and the firewalls rely on it"),
    ("node-storage", "kubelet-root-dir"): Location(KUBELET_ROOT, "the kubelet looks for CSI drivers there"),
    ("kube-network", "cni-bin-dir"): Location("/opt/cni/bin", _CNI),
    ("kube-network", "cni-conf-dir"): Location("/etc/cni/net.d", _CNI),
    ("gateway", "state-dir"): Location("", f"KubeForge chooses it, and {_HAPROXY}"),
    ("gateway", "run-dir"): Location("/run/gateway-haproxy", _HAPROXY),
}
_ETCD_PORTS: Final = {
    "listen-client-urls": 2379,
    "advertise-client-urls": 2379,
    "listen-peer-urls": 2380,
    "initial-advertise-peer-urls": 2380,
}


def has_port(value: str, port: int) -> bool:
    """Return whether a port, an address with a port, or one of a list of URLs has this port."""
    return bool(re.search(rf"(^|:){port}/?(,|$)", value))


def flag_error(component: str, flag: str, value: str) -> str:
    """Return why a flag cannot have this value, or nothing."""
    location = _FIXED.get((component, flag))
    if location and not location.value:
        return f"{flag} cannot be set, because {location.reason}"
    if location and value.rstrip("/") != location.value:
        return f"{flag} must stay {location.value}, because {location.reason}"
    if component == "etcd" and flag in _ETCD_PORTS and not has_port(value, _ETCD_PORTS[flag]):
        return (
            f"{flag} must include port {_ETCD_PORTS[flag]}, because the API servers, the other members and "
            "backups connect to it"
        )
    return ""
