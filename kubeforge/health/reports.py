"""What a machine reports about its services and features."""

import msgspec


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """A service's health. With a `problem`, `log` is its last log line. `uptime` is in seconds.

    `functions` has the problem of each check of what users need, which is empty if it passes.
    """

    running: bool = True
    problem: str = ""
    log: str = ""
    restarts: int = 0
    uptime: float = 0.0
    functions: dict[str, str] = {}


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's installed services by unit. `error` says why they could not be checked.

    `etcd_disk` says that etcd's disk is full. `half_changed` means that a rollout has begun to change the
    machine, and has not finished. `slowdown` is the factor by which deadlines grow for a slow CPU.
    `features` has the problem of each check of an installed feature, which is empty if it passes.
    `addresses` are the load balancer addresses that the machine holds. `pod_address` is the node's own
    address in the pod network, if it has one, and `pod_mtu` the MTU of that interface.
    """

    services: dict[str, Service] = {}
    etcd_disk: str = ""
    half_changed: bool = False
    slowdown: float = 1.0
    error: str = ""
    features: dict[str, str] = {}
    addresses: tuple[str, ...] = ()
    pod_address: str = ""
    pod_mtu: int = 0
