"""The schema of the cluster settings: the `kubeforge` key in the inventory's `all.vars`.

It holds only types and defaults. `kubeforge.inventory.validate` checks rules that span several settings or
depend on the machines.
"""

from typing import Annotated, Any, Literal

import msgspec

from control_plane import KUBERNETES_VERSION
from kubeforge.config import (
    api_endpoint,
    backups,
    families,
    local_machines,
    metal,
    pod_network,
    providers,
)
from kubeforge.config import cloud as clouds
from kubeforge.config import libvirt as vms
from kubeforge.config import node_storage as disks
from kubeforge.config import scheduler as scheduling
from kubeforge.config import watch as watching
from kubeforge.config.addons import AddonSettings
from kubeforge.config.dns import DnsSettings
from kubeforge.config.gateway import GatewaySettings
from kubeforge.config.http_proxy import HttpProxySettings
from kubeforge.config.images import ImageSettings
from kubeforge.config.logs import LogSettings
from kubeforge.config.monitoring import MonitoringSettings
from kubeforge.config.notifications import NotificationSettings
from kubeforge.config.pki import PkiSettings
from kubeforge.config.registries import RegistrySettings
from kubeforge.config.runtimes import ContainerRuntimeSettings, RuntimeSettings
from kubeforge.config.software import SoftwareSettings
from kubeforge.config.tracing import TracingSettings
from kubeforge.config.upgrade import UpgradeSettings
from kubeforge.config.upstream import UpstreamSettings
from kubeforge.config.volume_tools import Tool

Provider = Literal["none", "local", "libvirt", providers.Name]
DNS_LABEL = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"
DNS_SUBDOMAIN = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"


class ClusterSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Everything about the cluster that is not about one machine."""

    name: Annotated[
        str, msgspec.Meta(pattern=DNS_LABEL, description="lowercase letters, digits and dashes")
    ] = "kubeforge"
    """The name of the cluster and of its state directory, `.kubeforge/<name>/`."""
    provider: Provider = "none"
    """Where the machines come from: `none` for existing ones, `local` for this computer,
    [`libvirt`](libvirt.md), or [the clouds](cloud.md) `aws`, `gcp` and `azure`."""
    local: local_machines.LocalSettings = local_machines.LocalSettings()
    """Machines on this computer, for the provider local."""
    libvirt: vms.LibvirtSettings = vms.LibvirtSettings()
    """The hypervisor and its VMs, for the provider libvirt."""
    cloud: clouds.CloudSettings = clouds.CloudSettings()
    """The machines and network in AWS, Google Cloud or Azure."""
    kubernetes_version: str = KUBERNETES_VERSION.removeprefix("v")
    """Must be a 1.37 version. KubeForge's services always have the default's behavior; another patch
    version selects only [kubectl](install.md#kubectl-and-crictl)."""
    datastore: Literal["etcd", "sqlite"] = "etcd"
    """`etcd`, or `sqlite`, which is embedded in the API server and supports one control-plane machine."""
    software: SoftwareSettings = SoftwareSettings()
    """Where etcd, containerd, runc and the CNI plugins come from."""
    upstream: UpstreamSettings = UpstreamSettings()
    """Components that run upstream's binaries instead of KubeForge's services."""
    api: api_endpoint.ApiSettings = api_endpoint.ApiSettings()
    """The address and names of the API endpoint."""
    pod_cidr: families.Networks = families.parse("10.244.0.0/16")
    """The pod network: one CIDR, or one of each IP family for [dual-stack](networking.md#dual-stack). It [can
    change later](migrations.md#the-pod-cidr)."""
    node_cidr_mask_size: Annotated[int, msgspec.Meta(ge=16, le=28)] = 24
    """The prefix length of each node's pod range. Existing nodes need a
    [migration](migrations.md#the-pod-cidr)."""
    node_cidr_mask_size_ipv6: Annotated[int, msgspec.Meta(ge=48, le=124)] = 64
    """The prefix length of each node's IPv6 pod range."""
    service_cidr: families.Networks = families.parse("10.96.0.0/12")
    """The Service network, from `/12` to `/27`, with the IP families in the order of `pod_cidr`. The API gets
    the first address and cluster DNS the tenth."""
    extra_service_cidrs: tuple[families.Networks, ...] = ()
    """[Further ranges](migrations.md#the-service-cidr) for Services."""
    cluster_domain: Annotated[
        str, msgspec.Meta(pattern=DNS_SUBDOMAIN, description="a lowercase domain like cluster.local")
    ] = "cluster.local"
    """The cluster's DNS domain."""
    node_port_range: Annotated[
        str, msgspec.Meta(pattern=r"^[0-9]{1,5}-[0-9]{1,5}$", description="a range like 30000-32767")
    ] = "30000-32767"
    """The port range for NodePort Services."""
    network: pod_network.NetworkSettings = pod_network.NetworkSettings()
    """The pod network."""
    dns: DnsSettings = DnsSettings()
    """Cluster DNS."""
    http_proxy: HttpProxySettings = HttpProxySettings()
    """The HTTP proxy for apt and containerd."""
    trusted_cas: str = ""
    """[Your company's CA certificates](install.md#company-cas) (PEM), which are trusted besides the
    system's."""
    metal_load_balancer: metal.MetalLoadBalancerSettings = metal.MetalLoadBalancerSettings()
    """Addresses for Services of type LoadBalancer outside clouds."""
    node_storage: disks.NodeStorageSettings = disks.NodeStorageSettings()
    """PersistentVolumes on the nodes' disks."""
    volume_tools: tuple[Tool, ...] = ()
    """The [packages to install](storage.md#nfs-and-iscsi) on the nodes: any of `nfs`, `iscsi`, `lvm` and
    `cryptsetup`. Removing an entry does not uninstall it."""
    gateway: GatewaySettings = GatewaySettings()
    """The built-in controller for Ingress and the Gateway API."""
    kube_proxy: bool = True
    """Set it to `false` if another program replaces kube-proxy."""
    proxy_mode: Literal["nftables", "iptables", "ipvs"] = "nftables"
    """The [kube-proxy mode](services.md#kube-proxy-modes)."""
    proxy_config: dict[str, Any] = {}
    """Further fields of the KubeProxyConfiguration, such as `nodePortAddresses`."""
    manage_firewall: bool = True
    """Opens the cluster's ports in each machine's [host firewall](ports.md#host-firewalls)."""
    allow_untested_os: bool = False
    """Uses apt on [derivatives and other releases](install.md#derivatives) of Debian and Ubuntu, with
    a warning."""
    metrics_server: bool = True
    """Serves the metrics API for `kubectl top` and the HPA. Disable it to install your own."""
    hardening: Literal["", "none", "standard", "baseline", "restricted"] = ""
    """The [hardening profile](hardening.md#hardening-profiles): `none`, `standard`, `baseline` or
    `restricted`. Defaults to `standard`."""
    deny_external_ips: bool = True
    """Rejects new [`externalIPs`](hardening.md#external-ips) of Services."""
    allowed_external_ips: dict[str, tuple[str, ...]] = {}
    """The `externalIPs` that each namespace can use nevertheless, such as `{shop: [192.0.2.80]}`."""
    clean_up_legacy_tokens: bool = True
    """Invalidates and then deletes unused [legacy service account
    tokens](hardening.md#legacy-service-account-tokens)."""
    encryption_at_rest: Literal["", "none", "aescbc", "secretbox"] = ""
    """How Secrets are encrypted in the datastore. Follows `hardening` by default. `up` also encrypts
    the existing ones."""
    cgroup_driver: Literal["", "systemd", "cgroupfs"] = ""
    """`systemd` or `cgroupfs`. Detected if empty."""
    pki: PkiSettings = PkiSettings()
    """The key algorithm and the lifetimes of certificates."""
    backup: backups.BackupSettings = backups.BackupSettings()
    """Scheduled backups. By default, each control-plane machine keeps those of seven nights."""
    notifications: NotificationSettings = NotificationSettings()
    """A webhook for failures of backups and certificate renewal."""
    images: ImageSettings = ImageSettings()
    """The images that KubeForge itself uses, and archives to import."""
    logs: LogSettings = LogSettings()
    """Log shipping to Loki, Elasticsearch, OpenSearch or syslog."""
    monitoring: MonitoringSettings = MonitoringSettings()
    """Scraping by Prometheus."""
    tracing: TracingSettings = TracingSettings()
    """OpenTelemetry tracing of the API servers and the kubelets."""
    upgrade: UpgradeSettings = UpgradeSettings()
    """How changes roll out to running nodes."""
    watch: watching.WatchSettings = watching.WatchSettings()
    """Continuous reconciliation and autoscaling with `kubeforge watch`."""
    registries: dict[str, RegistrySettings] = {}
    """[Mirrors and credentials](#each-of-registries) by registry name, such as `registry.example.com:5000`.
    `*` matches all others."""
    container_runtime: ContainerRuntimeSettings = ContainerRuntimeSettings()
    """An existing CRI runtime to use instead of containerd, and the detection of NVIDIA's runtime."""
    runtimes: dict[str, RuntimeSettings] = {}
    """[Additional runtimes](#each-of-runtimes), by the name of their RuntimeClass."""
    addons: tuple[AddonSettings, ...] = ()
    """The [add-ons](#each-of-addons) to install, in order."""
    feature_gates: dict[str, bool] = {}
    """`GenericWorkload: true` enables [PodGroups](compatibility.md#scheduler). No other feature gate can be
    changed."""
    component_flags: dict[str, dict[str, str]] = {}
    """Extra flags for each component, without dashes: `{kube-apiserver: {max-requests-inflight: "800"}}`."""
    scheduler: scheduling.SchedulerSettings = scheduling.SchedulerSettings()
    """Scheduler plugins and profiles."""
    log_verbosity: Annotated[int, msgspec.Meta(ge=0, le=10)] = 2
    """The log level, as with klog's `-v`."""

    @property
    def denies_all_external_ips(self) -> bool:
        """Whether the API servers get the admission plugin DenyServiceExternalIPs."""
        return self.deny_external_ips and not any(self.allowed_external_ips.values())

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
