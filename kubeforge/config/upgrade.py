"""The `upgrade` setting: the batch size and drain policy of rollouts."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

CheckName = Literal[
    "aggregated-apis",
    "api-to-pod",
    "apis",
    "controllers",
    "existing-tokens",
    "kubelet-access",
    "logs-and-exec",
    "new-tokens",
    "node-ports",
    "pod-admission",
    "pod-dns",
    "scheduling",
    "stored-data",
]


class UpgradeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """How changes roll out to running nodes.

    `batch` is the number or percentage of nodes changed at a time. `drain` is when to drain them first:
    `reboot`, `always` or `never`. `skip_checks` names the health checks that a deliberate setting breaks.
    """

    batch: (
        int
        | Annotated[
            str,
            msgspec.Meta(
                pattern=r"^[1-9][0-9]?%$|^100%$", description="a number of nodes, or a percentage like 10%"
            ),
        ]
    ) = "10%"
    drain: Literal["reboot", "always", "never"] = "reboot"
    skip_checks: tuple[CheckName, ...] = ()
