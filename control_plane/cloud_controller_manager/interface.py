"""The cloud provider interface, which each package in ``providers`` implements.

Providers take objects and return plain values; only the controllers use the Kubernetes API. Calls may take
seconds, so blocking client libraries run in threads. A provider sets an unsupported interface to None, which
disables its controller.

Source: k8s.io/cloud-provider/cloud.go.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, Protocol, runtime_checkable

import msgspec

from control_plane.api.meta import Object

type AddressType = Literal["Hostname", "InternalIP", "ExternalIP", "InternalDNS", "ExternalDNS"]


class CloudError(Exception):
    """A cloud request failed. The message is recorded in an Event.

    ``retry_after`` is the delay in seconds that the cloud requested, or 0 for the default backoff.
    """

    def __init__(self, message: str, *, retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.retry_after = retry_after


class Forbidden(CloudError):
    """Permissions are missing or have not propagated yet, which can take up to ten minutes."""


class NoSuchMachine(CloudError):
    """The node's instance does not exist in the cloud."""


class Address(msgspec.Struct, frozen=True):
    """An entry of a Node's ``status.addresses``."""

    type: AddressType
    address: str


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The metadata of a node's instance. ``provider_id`` has upstream's format, ``<cloud>://...``."""

    provider_id: str
    addresses: tuple[Address, ...]
    instance_type: str = ""
    zone: str = ""
    region: str = ""
    labels: Mapping[str, str] = {}


#: The provider ID schemes that differ from the provider's name.
_SCHEMES = {"gcp": "gce"}


def has_foreign_provider_id(node: Object, cloud: str) -> bool:
    """Whether a node's provider ID belongs to another provider, so that this one must ignore it."""
    scheme, separator, _ = str((node.get("spec") or {}).get("providerID") or "").partition("://")
    return bool(separator) and scheme != _SCHEMES.get(cloud, cloud)


class Instances(Protocol):
    """Looks up the instances of nodes by spec.providerID, or else by name."""

    async def instance_metadata(self, node: Object) -> Machine:
        """Returns the instance's metadata.

        Raises: NoSuchMachine, CloudError.
        """

    async def exists(self, node: Object) -> bool:
        """Returns False only if the cloud confirms that the instance is gone.

        Raises: CloudError.
        """

    async def is_shut_down(self, node: Object) -> bool:
        """Whether the instance is stopped.

        Raises: CloudError.
        """


class Ingress(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of status.loadBalancer.ingress."""

    ip: str = ""
    hostname: str = ""
    ip_mode: Literal["", "VIP", "Proxy"] = ""
    ports: tuple[Mapping[str, object], ...] = ()


class AddressWithdrawn(CloudError):
    """A sync failed, and the Service's status has an address that it may no longer use."""

    def __init__(self, cause: CloudError, remaining: tuple[Ingress, ...]) -> None:
        super().__init__(str(cause), retry_after=cause.retry_after)
        self.remaining = remaining


@runtime_checkable
class WarnsAboutAnnotations(Protocol):
    """Load balancers that report the annotations which they do not honor."""

    def annotation_warnings(self, service: Object) -> Iterator[tuple[str, str]]:
        """Yields the reason and message of each Event."""


class LoadBalancers(Protocol):
    """Manages one load balancer per Service, named ``a<uid>`` and cut to 32 characters."""

    #: The values of spec.loadBalancerClass to serve, in addition to Services without a class.
    classes: tuple[str, ...]

    async def restore_state(self, cluster: str, services: Sequence[Object]) -> None:
        """Called once at startup, for providers that restore their state from the Services' status."""

    async def get_load_balancer(self, cluster: str, service: Object) -> tuple[Ingress, ...] | None:
        """Returns the load balancer's addresses, or None if it does not exist.

        Raises: CloudError.
        """

    async def ensure_load_balancer(
        self, cluster: str, service: Object, nodes: Sequence[Object]
    ) -> tuple[Ingress, ...]:
        """Creates or updates the load balancer and returns its addresses.

        This covers ports, health checks, source ranges, session affinity and the external traffic policy.

        Raises: CloudError.
        """

    async def update_nodes(self, cluster: str, service: Object, nodes: Sequence[Object]) -> None:
        """Updates only the load balancer's target nodes.

        Raises: CloudError.
        """

    async def delete(self, cluster: str, service: Object) -> None:
        """Deletes the load balancer if it exists.

        Raises: CloudError.
        """


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """A route to a node's pod CIDR. ``blackhole`` means that its target instance is gone."""

    name: str
    node: str
    destination: str
    blackhole: bool = False


class Routes(Protocol):
    """Routes to the nodes' pod networks in the cloud's own network."""

    async def list(self, cluster: str, nodes: Sequence[Object]) -> tuple[Route, ...]:
        """Lists the routes to instances, with the node name for those among ``nodes``."""

    async def create(self, cluster: str, route: Route, node: Object) -> None: ...

    async def delete(self, cluster: str, route: Route) -> None: ...


class Cloud(Protocol):
    """A cloud provider, configured by ``--cloud-config``."""

    name: str
    instances: Instances | None
    load_balancers: LoadBalancers | None
    routes: Routes | None

    async def start(self) -> None:
        """Checks connectivity and credentials.

        Raises: CloudError. Forbidden is not fatal, because the controllers retry.
        """

    async def close(self) -> None: ...
