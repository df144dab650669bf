"""The `upgrade` setting: the batch size and drain policy of rollouts."""

from typing import Annotated, Literal

import msgspec

CheckName = Literal[
    "aggregated-apis",
    "api-address",
    "api-to-pod",
    "apis",
    "backup-schedule",
    "bgp-sessions",
    "containerd-settings",
    "controllers",
    "csi-driver",
    "existing-tokens",
    "external-names",
    "firewall",
    "gateway",
    "gateway-ports",
    "graceful-shutdown",
    "kubelet-access",
    "last-backup",
    "last-notification",
    "last-renewal",
    "local-volumes",
    "logs-and-exec",
    "metrics-scraping",
    "new-tokens",
    "node-ports",
    "pod-admission",
    "notifications",
    "pod-dns",
    "pod-traffic",
    "renewal-schedule",
    "scheduling",
    "service-addresses",
    "services",
    "stored-data",
    "volume-backup-schedule",
    "volume-store",
]


class UpgradeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """How changes roll out to running nodes."""

    batch: (
        int
        | Annotated[
            str,
            msgspec.Meta(
                pattern=r"^[1-9][0-9]?%$|^100%$", description="a number of nodes, or a percentage like 10%"
            ),
        ]
    ) = "10%"
    """The number or percentage of workers that an [upgrade](upgrade.md) or a rollout changes at a time."""
    drain: Literal["reboot", "always", "never"] = "reboot"
    """When to drain a node before changing it."""
    skip_checks: tuple[CheckName, ...] = ()
    """The [checks](rollouts.md#what-users-need) that rollouts, the verification and `status` leave out."""
