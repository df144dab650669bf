"""Orders machines into waves, so that they are not all unavailable at once. No I/O.

Load balancers, etcd members and control-plane machines go one at a time, then the other nodes in batches. A
rollback reverses the order, so that nodes are never newer than the API servers.

Source: Kubernetes' version skew policy.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

import msgspec

from kubeforge.inventory import model

ONE_BY_ONE = ("load_balancer", "etcd", "control_plane")
TITLES = {
    "load_balancer": "load balancer",
    "etcd": "etcd member",
    "control_plane": "control plane",
    "workers": "nodes",
}


class Wave(msgspec.Struct, frozen=True):
    """Machines that are changed together. `kind` is the group that determines their position."""

    kind: str
    machines: tuple[str, ...]


def kind_of(machine: model.Machine) -> str:
    """Return the group that decides a machine's wave. The control plane takes precedence."""
    return next(
        kind for kind in ("control_plane", "etcd", "load_balancer", "workers") if kind in machine.groups
    )


def size(batch: int | str, nodes: int) -> int:
    """Convert `batch`, a number or a percentage of `nodes`, to a count of at least one."""
    if isinstance(batch, int):
        return max(1, batch)
    return max(1, nodes * int(batch.rstrip("%")) // 100)


def order(
    machines: Sequence[model.Machine], changed: Collection[str], batch: int | str, *, back: bool = False
) -> tuple[Wave, ...]:
    """Return the waves for those of `machines` that are `changed`."""
    names: dict[str, list[str]] = {kind: [] for kind in TITLES}
    for machine in machines:
        if machine.name in changed:
            names[kind_of(machine)].append(machine.name)
    nodes = sum(kind_of(machine) == "workers" for machine in machines)
    waves = [Wave(kind, (name,)) for kind in ONE_BY_ONE for name in names[kind]]
    waves += [Wave("workers", tuple(some)) for some in _batches(names["workers"], size(batch, nodes))]
    return tuple(reversed(waves)) if back else tuple(waves)


def _batches(names: Sequence[str], count: int) -> list[Sequence[str]]:
    return [names[start : start + count] for start in range(0, len(names), count)]


def lines(waves: Sequence[Wave], restarts: Mapping[str, Sequence[str]] | None = None) -> list[str]:
    """Describe each wave in one line, with the units that restart."""
    told = []
    for number, wave in enumerate(waves, 1):
        what = dict.fromkeys(one for name in wave.machines for one in (restarts or {}).get(name, ()))
        told.append(
            f"{number}. {TITLES[wave.kind]} {', '.join(wave.machines)}{': ' if what else ''}{', '.join(what)}"
        )
    return told
