"""The `api` setting: the address and names of the API endpoint."""

import ipaddress
import re
from collections.abc import Mapping
from typing import Annotated

import msgspec

from kubeforge.config import families

Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]


class ApiSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The API endpoint that all clients use."""

    host: str = ""
    """The DNS name or address that clients use, without a scheme or port. Defaults to `vip`, or else the load
    balancer's address, or else the machine's."""
    port: Port = 6443
    """The port of the load-balanced endpoint."""
    vip: families.Address | None = None
    """An unused IP address that keepalived moves between the load balancers, or else the control-plane
    machines."""
    vip_interface: str = ""
    """The interface for the virtual IP. Defaults to the one with the machine's address."""
    extra_sans: tuple[str, ...] = ()
    """Additional names and addresses for the API server's certificate."""


MIGRATION = "api"
"""The kind of migration that changes the address; see `kubeforge.migrations.api_address`."""
URL = "the API's address"


def to_values(url: str, vip: str, interface: str) -> dict[str, str]:
    """Return an address as a migration records it."""
    return {URL: url, "api.vip": vip, "api.vip_interface": interface if vip else ""}


def from_values(values: Mapping[str, str]) -> ApiSettings:
    host, _, port = values[URL].removeprefix("https://").rpartition(":")
    return ApiSettings(
        host=host.strip("[]"),
        port=int(port),
        vip=ipaddress.ip_address(values["api.vip"]) if values["api.vip"] else None,
        vip_interface=values["api.vip_interface"],
    )


def is_url(text: str) -> bool:
    """Return whether a kubeconfig's server has the form that KubeForge writes."""
    return re.fullmatch(r"https://(\[[0-9a-fA-F:.]+\]|[\w.-]+):[0-9]{1,5}", text, re.ASCII) is not None
