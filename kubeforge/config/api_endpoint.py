"""The `api` setting: the address and names of the API endpoint."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from typing import Annotated

import msgspec

from kubeforge.config import families

Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]


class ApiSettings(msgspec.Struct, frozen=True, kw_only=True):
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


MIGRATION = "api"
"""The kind of migration that changes the address; see `kubeforge.operations.migration.api_address`."""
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
