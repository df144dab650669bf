"""The `cloud` setting: machines and networks that KubeForge provisions in a cloud.

The schema is the same for every cloud, but sizes, regions and zones use the cloud's names.
`kubeforge.inventory.validate` checks rules that span several values.
"""

from __future__ import annotations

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
    """The control-plane machines, spread across zones.

    `size` defaults to the cloud's default, and `zones` to all of the cluster's. Machines that no longer match
    these settings are replaced one at a time.
    """

    count: Literal[1, 3, 5, 7] = 3
    size: str = ""
    architecture: Architecture = "x86_64"
    zones: tuple[str, ...] = ()
    disk: Gibibytes = 40


class NodePool(_Settings, frozen=True, kw_only=True):
    """A pool of identical worker machines.

    `count` is the current size, between `min` and `max` (None is unbounded). With `max`, `kubeforge watch`
    scales the pool. `zones` and `image` default to the cluster's. The cloud may reclaim `spot` machines.
    Machines that are listed in `without` or no longer match these settings are replaced.
    """

    name: Annotated[str, msgspec.Meta(pattern=POOL_NAME, description=POOL_NAME_DESCRIPTION)]
    count: Count = 2
    min: Count | None = None
    max: Count | None = None
    without: tuple[str, ...] = ()
    size: str = ""
    architecture: Architecture = "x86_64"
    zones: tuple[str, ...] = ()
    disk: Gibibytes = 40
    image: str = ""
    spot: bool = False
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()
    kubelet: kubelets.KubeletSettings = kubelets.KubeletSettings()


class AccessSettings(_Settings, frozen=True, kw_only=True):
    """How administrators reach the machines.

    `mode` is `bastion`, `public` (each machine has a public address), `private` (machines and API are
    reachable only from a connected network), `ssm` (AWS Session Manager) or `iap` (Google Identity-Aware
    Proxy).

    `ssh_from` and `api_from` are the external networks allowed to reach SSH and the API. `nodes_from` lists
    the networks of nodes outside the cloud.
    """

    mode: Literal["bastion", "public", "private", "ssm", "iap"] = "bastion"
    ssh_from: tuple[ipaddress.IPv4Network, ...] = (ipaddress.IPv4Network("0.0.0.0/0"),)
    api_from: tuple[ipaddress.IPv4Network, ...] = (ipaddress.IPv4Network("0.0.0.0/0"),)
    nodes_from: tuple[ipaddress.IPv4Network, ...] = ()
    metrics: bool = False
    """Whether nodes reach each other's metrics ports."""

    def is_public(self, *, node: bool) -> bool:
        """Return whether a machine gets a public address. Nodes get one only in `public` mode."""
        return self.mode == "public" or (self.mode != "private" and not node)


class DnsSettings(_Settings, frozen=True, kw_only=True):
    """A DNS name for the API in an existing zone.

    `zone` is the ID of an AWS hosted zone or a GCP managed zone, or Azure's
    /subscriptions/.../dnsZones/<domain>.
    """

    name: str = ""
    zone: str = ""


class ExistingNetwork(_Settings, frozen=True, kw_only=True):
    """An existing network that KubeForge uses without changing it.

    `vpc` is an AWS alias for `network`. `private` lists subnets for machines, and `public` for resources with
    a public address. AWS needs one for each of `cloud.zones`, in order. Elsewhere a subnet spans all zones
    and may serve both purposes.

    All machines also join `security_groups`: AWS security groups, Azure application security groups or GCP
    network tags. `kubeforge.config.providers` has each cloud's ID formats.
    """

    network: str = ""
    vpc: str = ""
    private: tuple[str, ...] = ()
    public: tuple[str, ...] = ()
    security_groups: tuple[str, ...] = ()

    @property
    def network_id(self) -> str:
        return self.network or self.vpc


class CloudSettings(_Settings, frozen=True, kw_only=True):
    """A cluster's machines and network in a cloud.

    `region` is required, and `zones` defaults to its first three. `project` is for GCP and `subscription` for
    Azure. `backend` is any Pulumi backend and defaults to the state directory. `image` defaults to the
    official image of `debian_release`. `csi` installs the cloud's CSI driver. `bastion_size` and
    `haproxy_size` default to a small size of the cloud. Nodes may pull from the private `registries`.
    """

    region: str = ""
    zones: tuple[str, ...] = ()
    project: str = ""
    subscription: str = ""
    network: ipaddress.IPv4Network = ipaddress.IPv4Network("10.80.0.0/16")
    existing: ExistingNetwork = ExistingNetwork()
    control_plane: ControlPlaneMachines = ControlPlaneMachines()
    pools: tuple[NodePool, ...] = (NodePool(name="default"),)
    api_load_balancer: Literal["cloud", "haproxy"] = "cloud"
    access: AccessSettings = AccessSettings()
    dns: DnsSettings = DnsSettings()
    image: str = ""
    tags: dict[str, str] = {}
    backend: str = ""
    csi: bool = True
    debian_release: DebianRelease | None = None
    bastion_size: str = ""
    haproxy_size: str = ""
    registries: tuple[str, ...] = ()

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
