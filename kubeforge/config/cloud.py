"""The `cloud` setting: machines and networks that KubeForge provisions in a cloud.

The schema is the same for every cloud, but sizes, regions and zones use the cloud's names.
`kubeforge.inventory.validate` checks rules that span several values.
"""

import ipaddress
from typing import Annotated, Any, Literal

import msgspec

from kubeforge.config import kubelets

POOL_NAME = r"^[a-z]([-a-z0-9]{0,14}[a-z0-9])?$"
POOL_NAME_DESCRIPTION = "at most 16 lowercase letters, digits and dashes, starting with a letter"
Architecture = Literal["x86_64", "aarch64"]
Count = Annotated[int, msgspec.Meta(ge=0, le=1000)]
DebianRelease = Literal[12, 13]
NEW_CLUSTER_RELEASE: DebianRelease = 13
Gibibytes = Annotated[int, msgspec.Meta(ge=10, le=16384)]


class _Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Base of every group of settings."""


class ControlPlaneMachines(_Settings, frozen=True, kw_only=True):
    """The control-plane machines, spread across zones."""

    count: Literal[1, 3, 5, 7] = 3
    """The number of machines, which are spread across the zones."""
    size: str = ""
    """The instance type. Defaults to a general-purpose one with 2 vCPUs and 8 GB."""
    architecture: Architecture = "x86_64"
    """The CPU architecture."""
    zones: tuple[str, ...] = ()
    """The control plane's zones. Defaults to all."""
    disk: Gibibytes = 40
    """The disk size in GiB."""


class NodePool(_Settings, frozen=True, kw_only=True):
    """A pool of identical worker machines."""

    name: Annotated[str, msgspec.Meta(pattern=POOL_NAME, description=POOL_NAME_DESCRIPTION)]
    count: Count = 2
    min: Count | None = None
    max: Count | None = None
    without: tuple[str, ...] = ()
    size: str = ""
    """The instance type, with the same default as `cloud.control_plane.size`."""
    architecture: Architecture = "x86_64"
    """The CPU architecture."""
    zones: tuple[str, ...] = ()
    """The pool's zones. Defaults to all."""
    disk: Gibibytes = 40
    """The disk size in GiB."""
    image: str = ""
    """The machine image. Defaults to `cloud.image`, or Debian's for another architecture."""
    spot: bool = False
    """Uses spot instances, which the cloud can reclaim."""
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()
    kubelet: kubelets.KubeletSettings = kubelets.KubeletSettings()


class AccessSettings(_Settings, frozen=True, kw_only=True):
    """How administrators reach the machines."""

    mode: Literal["bastion", "public", "private", "ssm", "iap"] = "bastion"
    """[How you reach the machines](cloud.md#ssh-access)."""
    ssh_from: tuple[ipaddress.IPv4Network, ...] = (ipaddress.IPv4Network("0.0.0.0/0"),)
    """The networks that may connect to SSH."""
    api_from: tuple[ipaddress.IPv4Network, ...] = (ipaddress.IPv4Network("0.0.0.0/0"),)
    """The networks that may connect to the API."""
    nodes_from: tuple[ipaddress.IPv4Network, ...] = ()
    """The networks of [your own machines](cloud.md#hybrid-clusters) that join as nodes."""
    metrics: bool = False
    """Opens the metrics ports between nodes. `monitoring.enabled` implies it."""

    def is_public(self, *, node: bool) -> bool:
        """Return whether a machine gets a public address. Nodes get one only in `public` mode."""
        return self.mode == "public" or (self.mode != "private" and not node)


class DnsSettings(_Settings, frozen=True, kw_only=True):
    """A DNS name for the API in an existing zone."""

    name: str = ""
    """A DNS name for the API. Defaults to the load balancer's own name."""
    zone: str = ""
    """The cloud's ID of the existing DNS zone for that name."""


class ExistingNetwork(_Settings, frozen=True, kw_only=True):
    """An existing network that KubeForge uses without changing it.

    `vpc` is an AWS alias for `network`. `private` lists subnets for machines, and `public` for resources with
    a public address. AWS needs one for each of `cloud.zones`, in order. Elsewhere a subnet spans all zones
    and may serve both purposes.

    All machines also join `security_groups`: AWS security groups, Azure application security groups or GCP
    network tags. `kubeforge.config.providers` has each cloud's ID formats.
    """

    network: str = ""
    """The name or ID of an [existing network](cloud.md#use-an-existing-vpc)."""
    vpc: str = ""
    """The AWS name for `cloud.existing.network`."""
    private: tuple[str, ...] = ()
    """Existing subnets for the machines. AWS needs one for each of `cloud.zones`."""
    public: tuple[str, ...] = ()
    """Existing subnets for resources with a public address, in the same form."""
    security_groups: tuple[str, ...] = ()
    """Additional security groups for all machines: application security groups in Azure, and network tags in
    Google Cloud."""

    @property
    def network_id(self) -> str:
        return self.network or self.vpc


class CloudSettings(_Settings, frozen=True, kw_only=True):
    """A cluster's machines and network in a cloud."""

    region: str = ""
    """The region, which every [cloud](cloud.md) requires."""
    zones: tuple[str, ...] = ()
    """The availability zones. Defaults to the region's first three."""
    project: str = ""
    """The project. Required in Google Cloud."""
    subscription: str = ""
    """The Azure subscription. Defaults to the one that `az account show` prints."""
    network: ipaddress.IPv4Network = ipaddress.IPv4Network("10.80.0.0/16")
    """The CIDR of the new or existing network."""
    existing: ExistingNetwork = ExistingNetwork()
    """An existing network to use instead of creating one."""
    control_plane: ControlPlaneMachines = ControlPlaneMachines()
    """The control-plane machines."""
    pools: tuple[NodePool, ...] = (NodePool(name="default"),)
    """The [worker pools](#each-of-cloudpools). Defaults to one named `default` with 2 machines."""
    api_load_balancer: Literal["cloud", "haproxy"] = "cloud"
    """Puts the API behind the load balancer of the `cloud`, or behind `haproxy` machines."""
    access: AccessSettings = AccessSettings()
    """How administrators reach the machines and the API."""
    dns: DnsSettings = DnsSettings()
    """A DNS name for the API in an existing zone."""
    image: str = ""
    """The cloud's ID of the image for machines with the control plane's architecture. Defaults to the
    official Debian image."""
    tags: dict[str, str] = {}
    """Tags for all cloud resources."""
    backend: str = ""
    """A backend for Pulumi's state. Defaults to the state directory."""
    csi: bool = True
    """Installs the cloud's CSI driver and a default StorageClass."""
    debian_release: DebianRelease | None = None
    """The release of the Debian image for new machines. By default, a new cluster gets `13`, and one that was
    created with `12` keeps it."""
    bastion_size: str = ""
    """The bastion's x86-64 machine size. Defaults to a small one."""
    haproxy_size: str = ""
    """The x86-64 size of the `haproxy` machines. Defaults to a small one."""
    registries: tuple[str, ...] = ()
    """The cloud's [private registries](cloud.md#private-container-registries) from which the nodes may pull
    images."""

    def image_for(self, architecture: Architecture) -> str:
        """Return `image`, which is built for the control plane's architecture, or "" for Debian's."""
        return self.image if architecture == self.control_plane.architecture else ""

    @property
    def effective_debian_release(self) -> DebianRelease:
        """The Debian release. `up` always sets it; other Pulumi programs may have a cluster on 12."""
        return self.debian_release or 12


class CloudSettingsWithVxlanPort(CloudSettings, frozen=True, kw_only=True):
    """The settings of a cluster that changes `network.vxlan_port`, which the cloud's firewall must open."""

    vxlan_port: int


class CloudMachine(msgspec.Struct, frozen=True, kw_only=True):
    """A provisioned machine, as the stack outputs describe it.

    `pool` is empty outside node pools. `joined` means that it has served in the control plane.

    In Google Cloud and Azure, a provider ID holds only names, so a recreated VM has the same one.
    `instance_id` is the cloud's ID of this very VM, and `generation` counts how often that has changed.
    `recreated` stays set until `up` has deleted the previous VM's Node and revoked its credentials.
    """

    name: str
    group: Literal["control_plane", "workers", "load_balancer", "bastion"]
    address: str
    public_address: str = ""
    provider_id: str = ""
    instance_id: str = ""
    generation: int = 0
    zone: str = ""
    size: str = ""
    architecture: Architecture = "x86_64"
    disk: int = 40
    image: str = ""
    spot: bool = False
    registry_access: bool = False
    pool: str = ""
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()
    joined: bool = False
    recreated: bool = False

    @property
    def identity(self) -> str:
        """A value that changes when the VM is recreated, but not when its `instance_id` becomes known."""
        return f"{self.provider_id}#{self.generation}" if self.generation else self.provider_id


class CloudOutputs(msgspec.Struct, frozen=True, kw_only=True):
    """The stack outputs from which the inventory is built.

    `api_host` is the load balancer's name or address. Machines are reached as `ssh_user`, through the bastion
    if there is one. `zones` lists the zones with subnets. `details` holds resource IDs for the cloud
    controller manager. `rule_names` has the resource name of each AWS rule that allows a CIDR. `placement`
    has the network settings that the machines were created with, if they were recorded.
    """

    machines: tuple[CloudMachine, ...]
    api_host: str
    ssh_user: str
    zones: tuple[str, ...] = ()
    details: dict[str, Any] = {}
    debian_release: DebianRelease = 12
    rule_names: dict[str, str] = {}
    placement: dict[str, tuple[str, ...]] = {}
