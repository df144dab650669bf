"""The schema of the cluster settings: the `kubeforge` key in the inventory's `all.vars`.

It holds only types and defaults. `kubeforge.inventory.validate` checks rules that span several settings or
depend on the machines.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec

from kubeforge.config import (
    addons,
    api_endpoint,
    backups,
    dns,
    families,
    gateway,
    http_proxy,
    images,
    local_machines,
    logs,
    metal,
    monitoring,
    pki,
    pod_network,
    providers,
    registries,
    runtimes,
    software,
    upgrade,
    upstream,
    volume_tools,
)
from kubeforge.config import cloud as clouds
from kubeforge.config import libvirt as vms
from kubeforge.config import node_storage as disks
from kubeforge.config import scheduler as scheduling
from kubeforge.config import watch as watching

Provider = Literal["none", "local", "libvirt", providers.Name]
DNS_LABEL = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"
DNS_SUBDOMAIN = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"


class ClusterSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Everything about the cluster that is not about one machine."""

    name: Annotated[
        str, msgspec.Meta(pattern=DNS_LABEL, description="lowercase letters, digits and dashes")
    ] = "kubeforge"
    provider: Provider = "none"
    local: local_machines.LocalSettings = local_machines.LocalSettings()
    libvirt: vms.LibvirtSettings = vms.LibvirtSettings()
    cloud: clouds.CloudSettings = clouds.CloudSettings()
    kubernetes_version: str = "1.37.0"
    datastore: Literal["etcd", "sqlite"] = "etcd"
    software: software.SoftwareSettings = software.SoftwareSettings()
    upstream: upstream.UpstreamSettings = upstream.UpstreamSettings()
    api: api_endpoint.ApiSettings = api_endpoint.ApiSettings()
    pod_cidr: families.Networks = families.parse("10.244.0.0/16")
    node_cidr_mask_size: Annotated[int, msgspec.Meta(ge=16, le=28)] = 24
    node_cidr_mask_size_ipv6: Annotated[int, msgspec.Meta(ge=48, le=124)] = 64
    service_cidr: families.Networks = families.parse("10.96.0.0/12")
    extra_service_cidrs: tuple[families.Networks, ...] = ()
    cluster_domain: Annotated[
        str, msgspec.Meta(pattern=DNS_SUBDOMAIN, description="a lowercase domain like cluster.local")
    ] = "cluster.local"
    node_port_range: Annotated[
        str, msgspec.Meta(pattern=r"^[0-9]{1,5}-[0-9]{1,5}$", description="a range like 30000-32767")
    ] = "30000-32767"
    network: pod_network.NetworkSettings = pod_network.NetworkSettings()
    dns: dns.DnsSettings = dns.DnsSettings()
    http_proxy: http_proxy.HttpProxySettings = http_proxy.HttpProxySettings()
    metal_load_balancer: metal.MetalLoadBalancerSettings = metal.MetalLoadBalancerSettings()
    node_storage: disks.NodeStorageSettings = disks.NodeStorageSettings()
    volume_tools: tuple[volume_tools.Tool, ...] = ()
    gateway: gateway.GatewaySettings = gateway.GatewaySettings()
    kube_proxy: bool = True
    proxy_mode: Literal["nftables", "iptables", "ipvs"] = "nftables"
    proxy_config: dict[str, Any] = {}
    manage_firewall: bool = True
    allow_untested_os: bool = False
    metrics_server: bool = True
    hardening: Literal["", "none", "standard", "baseline", "restricted"] = ""
    deny_external_ips: bool = False
    clean_up_legacy_tokens: bool = False
    encryption_at_rest: Literal["", "none", "aescbc", "secretbox"] = ""
    cgroup_driver: Literal["", "systemd", "cgroupfs"] = ""
    pki: pki.PkiSettings = pki.PkiSettings()
    backup: backups.BackupSettings = backups.BackupSettings()
    images: images.ImageSettings = images.ImageSettings()
    logs: logs.LogSettings = logs.LogSettings()
    monitoring: monitoring.MonitoringSettings = monitoring.MonitoringSettings()
    upgrade: upgrade.UpgradeSettings = upgrade.UpgradeSettings()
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
    def hosted_settings(self) -> local_machines.LocalSettings | vms.LibvirtSettings:
        """The settings with the network and the pools of such machines."""
        return self.libvirt if self.provider == "libvirt" else self.local

    @property
    def effective_cgroup_driver(self) -> str:
        """The cgroup driver of the kubelet and containerd."""
        return self.cgroup_driver or ("cgroupfs" if self.provider == "local" else "systemd")
