"""The static description of a cloud, available without calling its API.

Each sibling module defines one `CLOUD`, and `kubeforge.config.providers` lists them.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

from kubeforge.config import cloud

Problems = Iterator[tuple[str, str]]
"""Pairs of a dotted key below `cloud` and an error message."""


class Prices(msgspec.Struct, frozen=True, kw_only=True):
    """On-demand prices in US dollars, without taxes, traffic or discounts.

    They are for the cheapest large region; others cost up to a third more. `disk` is per GiB-month, `spot` is
    a fraction of the on-demand price, and the rest are per hour.
    """

    sizes: Mapping[str, float]
    disk: float
    spot: float
    balancer: float
    nat_gateway: float
    address: float


class Tunnel(msgspec.Struct, frozen=True, kw_only=True):
    """A cloud's tunnel to private machines, authorized by the administrator's cloud credentials.

    `mode` is its `cloud.access.mode`. `programs` must be installed on the admin host, and `command` connects
    to port `%p` of a machine.
    """

    mode: str
    programs: tuple[str, ...]
    hint: str
    command: Callable[[cloud.CloudMachine, cloud.CloudSettings], list[str]]


class DiskClass(msgspec.Struct, frozen=True):
    """A StorageClass for one type of cloud disk."""

    name: str
    parameters: Mapping[str, str]


class Driver(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster's CSI driver, with upstream's names, images and flags so that its guides apply.

    The first of `classes` is the default. `paths` are host directories that the node plugin needs besides the
    kubelet's and `/dev`. `config` is the controller's cloud configuration file on the control plane.
    """

    name: str
    container: str
    image: str
    controller: str
    node: str
    controller_arguments: tuple[str, ...]
    node_arguments: tuple[str, ...]
    classes: tuple[DiskClass, ...]
    pod_info: bool = False
    #: The node plugin reads its zone from the node's label once, when it registers.
    needs_zone_label: bool = False
    fs_group_policy: str = "ReadWriteOnceWithFSType"
    node_name_variable: str = "KUBE_NODE_NAME"
    paths: tuple[str, ...] = ()
    config: str = ""
    config_variable: str = ""


class Registry(msgspec.Struct, frozen=True, kw_only=True):
    """The cloud's container registry.

    `pattern` parses an entry of `cloud.registries`, and `images` is a format string that turns its groups
    into the beginning of the images' names. `needs_new_machines` means that a machine's identity changes only
    while it is stopped. `hashed_hosts` is like `images`, for a host name with a part that the cloud chooses.
    """

    pattern: re.Pattern[str]
    example: str
    images: str
    hashed_hosts: str = ""
    needs_new_machines: bool = False

    def parse(self, name: str) -> dict[str, str]:
        """Return the parts of a registry's name. Raises: ValueError."""
        match = self.pattern.fullmatch(name)
        if match is None:
            raise ValueError(f"{name} is not a registry of this cloud; write it like {self.example}")
        return match.groupdict()

    def image_prefix(self, name: str) -> str:
        return self.images.format_map(self.parse(name)).lower()


class Cloud(msgspec.Struct, frozen=True, kw_only=True):
    """Everything specific to one cloud. Per-cluster functions take the cluster's name and settings.

    - `component` is its class in `kubeforge.pulumi`, which needs the package `distribution`.
    - `account` names the setting (`project` or `subscription`) that `needs_account` makes required.
    - `sizes` are the node defaults, with two cores and 8 GB. `small_size` is for other machines.
    - `zones` returns a region's first three zones, and `zone_label` a zone's node label.
    - `tag_problem` validates a tag, `network_problems` an existing network, and `problems` the rest.
      `network` and `subnet` show the ID formats.
    - `driver` describes the CSI driver. `controller_config` returns the cloud-controller-manager's
      configuration, even before the stack has outputs. `traces` explains how to find their resources.
    - `example` is the `cloud` section of a starter inventory.
    """

    component: str
    distribution: str
    account: str = ""
    needs_account: bool = False
    sizes: Mapping[cloud.Architecture, str]
    small_size: str
    #: The disk of bastion and HAProxy machines, in GiB.
    small_disk: int = 20
    zones: Callable[[str], tuple[str, ...]]
    zone_label: Callable[[str, str], str] = lambda region, zone: zone
    tag_problem: Callable[[str, str], str]
    problems: Callable[[cloud.CloudSettings], Problems] = lambda settings: iter(())
    network: str
    subnet: str
    network_problems: Callable[[cloud.CloudSettings], Problems]
    tunnel: Tunnel | None = None
    registry: Registry
    prices: Prices
    driver: Callable[[str, cloud.CloudSettings], Driver]
    controller_config: Callable[[str, cloud.CloudSettings, cloud.CloudOutputs | None], str]
    traces: str
    example: str

    def check_tags(self, settings: cloud.CloudSettings) -> None:
        """Raise ValueError if the cloud would reject one of the tags."""
        for key, value in settings.tags.items():
            if problem := self.tag_problem(key, value):
                raise ValueError(f"tag {key}={value}: {problem}")


def format_csi_tags(settings: cloud.CloudSettings) -> str:
    """Format the tags for CSI drivers, omitting those with a comma, which drivers cannot parse."""
    return ",".join(f"{key}={value}" for key, value in settings.tags.items() if "," not in f"{key}{value}")


def render_ini(section: str, values: Mapping[str, Any]) -> str:
    lines = [f"{key} = {value}" for key, value in values.items() if value]
    return "\n".join([f"[{section}]", *lines, ""])


def validate_subnet_names(settings: cloud.CloudSettings, pattern: re.Pattern[str], form: str) -> Problems:
    for subnet_type in ("private", "public"):
        yield from _validate_resource_names(settings, subnet_type, pattern, form)


def validate_security_group_names(
    settings: cloud.CloudSettings, pattern: re.Pattern[str], form: str
) -> Problems:
    return _validate_resource_names(settings, "security_groups", pattern, form)


def _validate_resource_names(
    settings: cloud.CloudSettings, subnet_type: str, pattern: re.Pattern[str], expected_format: str
) -> Problems:
    for name in getattr(settings.existing, subnet_type):
        if not pattern.fullmatch(name):
            yield f"existing.{subnet_type}", f"{name}: expected {expected_format}"


def validate_regional_subnet_count(
    settings: cloud.CloudSettings, provider: str, form: str, *, zones: int = 1
) -> Problems:
    """Check the subnet count in a cloud with regional subnets: one, or one for each of `zones`."""
    existing_network = settings.existing
    for subnet_type in ("private", "public"):
        if len(getattr(existing_network, subnet_type)) not in (0, 1, zones):
            per_zone_hint = "" if zones == 1 else f", or one for each of the {zones} zones"
            yield (
                f"existing.{subnet_type}",
                f"takes one subnet{per_zone_hint}, because in {provider} a subnet spans all zones",
            )
    if not existing_network.private and not existing_network.public:
        yield "existing.private", f"the machines need a subnet; set it to {form}"
