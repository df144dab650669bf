"""The autoscaler's requests and responses, each sent as one line of JSON.

This module does not import the scheduler. Option names and defaults follow upstream's flags.

Source: k8s.io/autoscaler/cluster-autoscaler/FAQ.md.
"""

import msgspec


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that a scale-up would add to a pool."""

    name: str
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()


class Pool(msgspec.Struct, frozen=True, kw_only=True):
    """A node pool and its size limits.

    ``nodes`` are its current machines, and ``coming`` those that can still be added, in order.
    ``allocatable`` estimates the resources of a new node. ``paused`` is set after a recent provisioning
    failure.
    """

    name: str
    min: int
    max: int
    nodes: tuple[str, ...]
    coming: tuple[Machine, ...] = ()
    allocatable: dict[str, str] = {}
    paused: bool = False


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Autoscaler settings. Durations are in seconds."""

    scale_down_enabled: bool = True
    scale_down_unneeded_time: float = 600.0
    scale_down_delay_after_add: float = 600.0
    scale_down_utilization_threshold: float = 0.5
    skip_nodes_with_local_storage: bool = True
    skip_nodes_with_system_pods: bool = True
    expendable_pods_priority_cutoff: int = -10


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A request for a scaling decision.

    ``since_add`` is the seconds since the last scale-up. ``failed`` says why nodes could not be removed.
    ``write`` enables writing Events and status to the API.
    """

    pools: tuple[Pool, ...]
    options: Options = Options()
    since_add: float | None = None
    failed: dict[str, str] = {}
    write: bool = True


class Response(msgspec.Struct, frozen=True, kw_only=True):
    """The scaling actions to perform.

    ``increase`` has the target sizes by pool, and ``remove`` the nodes to drain and delete. ``why`` has
    explanations by pool or node. ``problem`` is set if no decision was possible.
    """

    increase: dict[str, int] = {}
    remove: tuple[str, ...] = ()
    why: dict[str, str] = {}
    problem: str = ""


class Reasons(msgspec.Struct, frozen=True, kw_only=True):
    """Why pods are pending, by pod UID.

    ``everywhere`` has the reasons that apply to all nodes, and ``nodes`` the reasons per node. No reasons
    means that the pod now fits there.
    """

    everywhere: dict[str, str] = {}
    nodes: dict[str, dict[str, tuple[str, ...]]] = {}
