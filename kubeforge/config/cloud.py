"""Settings of machines that are made in a cloud: the key `cloud` of the cluster settings.

The same for every cloud; sizes, regions and zones are the cloud's own names. What must hold between several
values is checked in `kubeforge.inventory.validate`.
"""

from __future__ import annotations

import ipaddress
from typing import Annotated, Any, Literal

import msgspec

from kubeforge.config import kubelets

POOL_NAME = r"^[a-z]([-a-z0-9]{0,14}[a-z0-9])?$"
POOL_NAME_IN_WORDS = "at most 16 lowercase letters, digits and dashes, starting with a letter"
Architecture = Literal["x86_64", "aarch64"]
Count = Annotated[int, msgspec.Meta(ge=0, le=1000)]
DebianRelease = Literal[12, 13]
NEW_CLUSTER_RELEASE: DebianRelease = 13
Gibibytes = Annotated[int, msgspec.Meta(ge=10, le=16384)]


class _Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Base of every group of settings."""


class ControlPlaneMachines(_Settings, frozen=True, kw_only=True):
    """Control-plane machines, spread over the zones; an empty `size` takes the cloud's default, empty `zones`
    are all of the cluster's. Machines that run otherwise than this says are replaced one at a time."""

    count: Literal[1, 3, 5, 7] = 3
    size: str = ""
    architecture: Architecture = "x86_64"
    zones: tuple[str, ...] = ()
    disk: Gibibytes = 40


class NodePool(_Settings, frozen=True, kw_only=True):
    """Worker machines of one kind.

    `count` is how many there are now, within `min` and `max` (None: no bound); with a `max`, `kubeforge
    watch` changes it. Machines named in `without` go, and others take their place. Empty `zones` are all of
    the cluster's, an empty `image` is too. `spot` machines may be taken away by the cloud. Machines that run
    otherwise than this says are replaced by new ones.
    """

    name: Annotated[str, msgspec.Meta(pattern=POOL_NAME, description=POOL_NAME_IN_WORDS)]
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
    """How people reach the machines: through a `bastion`, each by a `public` address, by `private` ones
    alone, the API too, from a network that is connected with theirs; or by the cloud's own ways to private
    ones, `ssm` (AWS' Session Manager) and `iap` (Google's Identity-Aware Proxy).

    `ssh_from` and `api_from` are the networks that may reach SSH and the API from outside. `nodes_from` has
    nodes of one's own, which are not in the cloud.
    """

    mode: Literal["bastion", "public", "private", "ssm", "iap"] = "bastion"
    ssh_from: tuple[ipaddress.IPv4Network, ...] = (ipaddress.IPv4Network("0.0.0.0/0"),)
    api_from: tuple[ipaddress.IPv4Network, ...] = (ipaddress.IPv4Network("0.0.0.0/0"),)
    nodes_from: tuple[ipaddress.IPv4Network, ...] = ()
    metrics: bool = False
    """Whether nodes reach each other's metrics ports."""

    def is_public(self, *, node: bool) -> bool:
        """Whether a machine has a public address: nodes only have where they need it."""
        return self.mode == "public" or (self.mode != "private" and not node)


class DnsSettings(_Settings, frozen=True, kw_only=True):
    """A `name` for the API in a `zone` that exists, given by the cloud's own identifier: of a hosted zone, of
    a managed zone, or Azure's /subscriptions/.../dnsZones/<domain>."""

    name: str = ""
    zone: str = ""


class ExistingNetwork(_Settings, frozen=True, kw_only=True):
    """A network of one's own, which stays as it is: the `network` (in AWS also called `vpc`), subnets for
    machines (`private`) and for what has a public address (`public`). In AWS there is one for each of
    `cloud.zones`, in their order; elsewhere a subnet spans all zones, and one may serve for both.

    All machines are members of `security_groups` besides the cluster's own: AWS' security groups, Azure's
    application security groups, Google's network tags. `kubeforge.config.providers` knows how each cloud
    names all of them."""

    network: str = ""
    vpc: str = ""
    private: tuple[str, ...] = ()
    public: tuple[str, ...] = ()
    security_groups: tuple[str, ...] = ()

    @property
    def given(self) -> str:
        return self.network or self.vpc


class CloudSettings(_Settings, frozen=True, kw_only=True):
    """One cluster's machines and network in a cloud.

    `region` must be given. `zones` empty takes the region's first three. `project` is GCP's, `subscription`
    Azure's. `backend` is any Pulumi backend (empty: the cluster's state folder). `image` is an image's own
    identifier (empty: Debian's official image of `debian_release`). `csi` installs the cloud's driver for
    volumes.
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

    @property
    def debian(self) -> DebianRelease:
        """`up` always sets the release. Pulumi programs that do not may have a cluster on Debian 12."""
        return self.debian_release or 12


class CloudMachine(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that a stack has made, as its outputs tell of it; `pool` is empty outside the pools.
    `joined`: it has worked as a part of the control plane."""

    name: str
    group: Literal["control_plane", "workers", "load_balancer", "bastion"]
    address: str
    public_address: str = ""
    provider_id: str = ""
    zone: str = ""
    size: str = ""
    architecture: Architecture = "x86_64"
    disk: int = 40
    image: str = ""
    spot: bool = False
    pool: str = ""
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()
    joined: bool = False


class CloudOutputs(msgspec.Struct, frozen=True, kw_only=True):
    """What the inventory is made of. `api_host` is the load balancer's name or address; machines are reached
    as `ssh_user`, through the machine of group `bastion` when there is one. `zones` are those that have
    subnets. `details` are identifiers of the network and such, for the cloud controller manager's
    configuration."""

    machines: tuple[CloudMachine, ...]
    api_host: str
    ssh_user: str
    zones: tuple[str, ...] = ()
    details: dict[str, Any] = {}
    debian_release: DebianRelease = 12
