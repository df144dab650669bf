"""What is asked and answered, one line of JSON each; loads nothing of the scheduler.

Defaults and words are those of upstream's flags. Source: k8s.io/autoscaler/cluster-autoscaler/FAQ.md.
"""

from __future__ import annotations

import msgspec


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """One that a pool would get next."""

    name: str
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()


class Pool(msgspec.Struct, frozen=True, kw_only=True):
    """``nodes`` are its machines, ``coming`` those that it would get next, as many as it may.

    ``allocatable``: what each offers, as far as that is known without one. ``paused``: making one failed just
    now.
    """

    name: str
    min: int
    max: int
    nodes: tuple[str, ...]
    coming: tuple[Machine, ...] = ()
    allocatable: dict[str, str] = {}
    paused: bool = False


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Times are seconds."""

    scale_down_enabled: bool = True
    scale_down_unneeded_time: float = 600.0
    scale_down_delay_after_add: float = 600.0
    scale_down_utilization_threshold: float = 0.5
    skip_nodes_with_local_storage: bool = True
    skip_nodes_with_system_pods: bool = True
    expendable_pods_priority_cutoff: int = -10


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """``since_add``: seconds since a pool last grew. ``failed``: why nodes could not be removed. ``write``:
    whether events and status go to the API."""

    pools: tuple[Pool, ...]
    options: Options = Options()
    since_add: float | None = None
    failed: dict[str, str] = {}
    write: bool = True


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """``increase``: how large pools shall be, by name. ``remove``: nodes to be drained and deleted. ``why``
    says it for people, by pool or node. ``problem``: nothing could be decided."""

    increase: dict[str, int] = {}
    remove: tuple[str, ...] = ()
    why: dict[str, str] = {}
    problem: str = ""


class Reasons(msgspec.Struct, frozen=True, kw_only=True):
    """Why pods wait, by their UIDs: what holds for all nodes, or what speaks against each (nothing: it would
    fit there now)."""

    everywhere: dict[str, str] = {}
    nodes: dict[str, dict[str, tuple[str, ...]]] = {}
