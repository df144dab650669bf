"""The schema of the cluster settings: the `kubeforge` key in the inventory's `all.vars`.

It holds only types and defaults. `kubeforge.inventory.validate` checks rules that span several settings or
depend on the machines.
"""

from __future__ import annotations

import datetime
from typing import Annotated, Any, Literal

import msgspec

from kubeforge.config import (
    addons,
    backups,
    bgp,
    dns,
    families,
    gateway,
    http_proxy,
    logs,
    machines,
    metal,
    monitoring,
    providers,
    registries,
    runtimes,
    software,
    upstream,
    volume_tools,
)
from kubeforge.config import cloud as clouds
from kubeforge.config import libvirt as vms
from kubeforge.config import node_storage as disks
from kubeforge.config import scheduler as scheduling
from kubeforge.config import watch as watching

Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]
Provider = Literal["none", "local", "libvirt", providers.Name]
Algorithm = Literal["ecdsa-p256", "ecdsa-p384", "rsa-2048", "rsa-3072", "rsa-4096"]
DNS_LABEL = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"
DNS_SUBDOMAIN = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"


class _Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Base of every group of settings."""


class ApiSettings(_Settings, frozen=True, kw_only=True):
    """The API endpoint that all clients use.

    `host` is what clients use; left empty it is the `vip`, else the load balancer, else the only
    control-plane machine. `vip` is a free address that keepalived moves between the load balancers (or
    control-plane machines) on `vip_interface` (empty: the interface that holds the machine's own address).
    `extra_sans` are further names and addresses for the server certificate.
    """

    host: str = ""
    port: Port = 6443
    vip: families.Address | None = None
    vip_interface: str = ""
    extra_sans: tuple[str, ...] = ()


class NetworkSettings(_Settings, frozen=True, kw_only=True):
    """The pod network.

    `routes` requires all machines in one subnet, and `vxlan` does not. An `mtu` of 0 is autodetected. With
    `plugin: none`, users install their own CNI plugin.
    """

    plugin: Literal["kubeforge", "none", "flannel", "calico", "cilium"] = "kubeforge"
    mode: Literal["routes", "vxlan"] = "routes"
    mtu: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    encryption: Literal["none", "wireguard", "ipsec"] = "none"
    bgp: bgp.BgpSettings = bgp.BgpSettings()


class PkiSettings(_Settings, frozen=True, kw_only=True):
    """Key algorithm and lifetimes. A certificate is reissued within `renew_before` of its expiry."""

    algorithm: Algorithm = "ecdsa-p256"
    ca_lifetime: datetime.timedelta = datetime.timedelta(days=3650)
    leaf_lifetime: datetime.timedelta = datetime.timedelta(days=365)
    renew_before: datetime.timedelta = datetime.timedelta(days=30)


class CsiImages(_Settings, frozen=True, kw_only=True):
    """Images of the cloud's CSI driver and its sidecars. An empty name selects upstream's."""

    driver: str = ""
    provisioner: str = ""
    attacher: str = ""
    resizer: str = ""
    registrar: str = ""
    liveness_probe: str = ""


class ImageSettings(_Settings, frozen=True, kw_only=True):
    """Container images. An empty name selects one that KubeForge builds, which needs no registry.

    `archives` lists files, relative to the inventory, whose images are loaded on every node.
    """

    pause: str = ""
    test: str = ""
    archives: tuple[str, ...] = ()
    csi: CsiImages = CsiImages()


class UpgradeSettings(_Settings, frozen=True, kw_only=True):
    """How changes roll out to running nodes.

    `batch` is the number or percentage of nodes changed at a time. `drain` is when to drain them first:
    `reboot`, `always` or `never`.
    """

    batch: (
        int
        | Annotated[
            str,
            msgspec.Meta(
                pattern=r"^[1-9][0-9]?%$|^100%$", description="a number of nodes, or a percentage like 10%"
            ),
        ]
    ) = "10%"
    drain: Literal["reboot", "always", "never"] = "reboot"


class ClusterSettings(_Settings, frozen=True, kw_only=True):
    """Everything about the cluster that is not about one machine."""

    name: Annotated[
        str, msgspec.Meta(pattern=DNS_LABEL, description="lowercase letters, digits and dashes")
    ] = "kubeforge"
    provider: Provider = "none"
    local: machines.LocalSettings = machines.LocalSettings()
    libvirt: vms.LibvirtSettings = vms.LibvirtSettings()
    cloud: clouds.CloudSettings = clouds.CloudSettings()
    kubernetes_version: str = "1.37.0"
    datastore: Literal["etcd", "sqlite"] = "etcd"
    software: software.SoftwareSettings = software.SoftwareSettings()
    upstream: upstream.UpstreamSettings = upstream.UpstreamSettings()
    api: ApiSettings = ApiSettings()
    pod_cidr: families.Networks = families.parse("10.244.0.0/16")
    node_cidr_mask_size: Annotated[int, msgspec.Meta(ge=16, le=28)] = 24
    node_cidr_mask_size_ipv6: Annotated[int, msgspec.Meta(ge=48, le=124)] = 64
    service_cidr: families.Networks = families.parse("10.96.0.0/12")
    cluster_domain: Annotated[
        str, msgspec.Meta(pattern=DNS_SUBDOMAIN, description="a lowercase domain like cluster.local")
    ] = "cluster.local"
    node_port_range: Annotated[
        str, msgspec.Meta(pattern=r"^[0-9]{1,5}-[0-9]{1,5}$", description="a range like 30000-32767")
    ] = "30000-32767"
    network: NetworkSettings = NetworkSettings()
    dns: dns.DnsSettings = dns.DnsSettings()
    http_proxy: http_proxy.HttpProxySettings = http_proxy.HttpProxySettings()
    metal_load_balancer: metal.MetalLoadBalancerSettings = metal.MetalLoadBalancerSettings()
    node_storage: disks.NodeStorageSettings = disks.NodeStorageSettings()
    volume_tools: tuple[volume_tools.Tool, ...] = ()
    gateway: gateway.GatewaySettings = gateway.GatewaySettings()
    kube_proxy: bool = True
    proxy_mode: Literal["nftables", "iptables", "ipvs"] = "nftables"
    proxy_config: dict[str, Any] = {}
    metrics_server: bool = True
    hardening: Literal["", "none", "standard", "baseline", "restricted"] = ""
    encryption_at_rest: Literal["", "none", "aescbc", "secretbox"] = ""
    cgroup_driver: Literal["", "systemd", "cgroupfs"] = ""
    pki: PkiSettings = PkiSettings()
    backup: backups.BackupSettings = backups.BackupSettings()
    images: ImageSettings = ImageSettings()
    logs: logs.LogSettings = logs.LogSettings()
    monitoring: monitoring.MonitoringSettings = monitoring.MonitoringSettings()
    upgrade: UpgradeSettings = UpgradeSettings()
    watch: watching.WatchSettings = watching.WatchSettings()
    registries: dict[str, registries.RegistrySettings] = {}
    container_runtime: runtimes.ContainerRuntimeSettings = runtimes.ContainerRuntimeSettings()
    runtimes: dict[str, runtimes.RuntimeSettings] = {}
    addons: tuple[addons.AddonSettings, ...] = ()
    feature_gates: dict[str, bool] = {}
    component_flags: dict[str, dict[str, str]] = {}
    scheduler: scheduling.SchedulerSettings = scheduling.SchedulerSettings()
    log_verbosity: Annotated[int, msgspec.Meta(ge=0, le=10)] = 2

    @property
    def is_hosted(self) -> bool:
        """Whether KubeForge runs the machines on one host, as containers or as VMs."""
        return self.provider in ("local", "libvirt")

    @property
    def hosted(self) -> machines.LocalSettings | vms.LibvirtSettings:
        """The settings with the network and the pools of such machines."""
        return self.libvirt if self.provider == "libvirt" else self.local
