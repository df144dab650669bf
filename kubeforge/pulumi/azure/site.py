"""The context that all resources of an Azure cluster share."""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec
import pulumi
import pulumi_azure_native as azure

from kubeforge.config import cloud, cloud_layout


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster's name, zones, tags and resource group. `below` builds a child resource's options."""

    name: str
    settings: cloud.CloudSettings
    zones: tuple[str, ...]
    tags: dict[str, str]
    group: azure.resources.ResourceGroup
    below: Callable[..., pulumi.ResourceOptions]

    @property
    def location_arguments(self) -> dict[str, Any]:
        return {"resource_group_name": self.group.name, "location": self.settings.region}

    @property
    def has_private_nodes(self) -> bool:
        """Whether nodes have no public addresses."""
        return self.settings.access.mode != "public"

    def is_public(self, one: cloud_layout.PlannedMachine) -> bool:
        """Return whether a machine gets a public address."""
        return self.settings.access.is_public(node=one.is_node)

    def create_public_ip(self, name: str, zones: Iterable[str]) -> azure.network.PublicIPAddress:
        return azure.network.PublicIPAddress(
            f"{self.name}-{name}",
            public_ip_address_name=name,
            public_ip_allocation_method="Static",
            sku=azure.network.PublicIPAddressSkuArgs(name="Standard"),
            zones=list(zones),
            tags=self.tags,
            # Other zones would replace the address, and the API's must outlast an appended zone.
            opts=self.below(ignore_changes=["zones"] if name == "api" else None),
            **self.location_arguments,
        )
