"""The `gateway` setting: ingress through an HAProxy on each node."""

from __future__ import annotations

import datetime
from typing import Annotated

import msgspec


class GatewaySettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for serving Ingresses and Gateways of the class `kubeforge` on every node.

    `timeout` is how long a pod may take to send the next part of its response. `max_connections` applies per
    node. `access_log` makes HAProxy log each request.
    """

    enabled: bool = False
    timeout: datetime.timedelta = datetime.timedelta(seconds=60)
    max_connections: Annotated[int, msgspec.Meta(ge=1, le=500_000)] = 8000
    access_log: bool = True
    max_header_kib: Annotated[int, msgspec.Meta(ge=16, le=256)] = 32
    nginx_class: bool = False


PORTS = (80, 443)
