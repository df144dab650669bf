"""The `api` setting: the address and names of the API endpoint."""

from __future__ import annotations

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
