"""Settings of the ways into the cluster, an HAProxy on each node: the key `gateway`."""

from __future__ import annotations

import datetime
from typing import Annotated

import msgspec


class GatewaySettings(msgspec.Struct, frozen=True, kw_only=True):
    """Ingresses and Gateways of the class `kubeforge` are served by every node, once `enabled`.

    `timeout` is how long a pod may take for the next part of its answer, `max_connections` how many clients a
    node has at a time; with `access_log` HAProxy logs each request.
    """

    enabled: bool = False
    timeout: datetime.timedelta = datetime.timedelta(seconds=60)
    max_connections: Annotated[int, msgspec.Meta(ge=1, le=500_000)] = 8000
    access_log: bool = True
    max_header_kib: Annotated[int, msgspec.Meta(ge=16, le=256)] = 32
    nginx_class: bool = False


PORTS = (80, 443)
