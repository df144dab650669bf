"""Orders machines into waves, so that they are not all unavailable at once. No I/O.

Load balancers, etcd members and control-plane machines go one at a time, then the other nodes in batches. A
rollback reverses the order, so that nodes are never newer than the API servers.

Source: Kubernetes' version skew policy.
"""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from kubeforge.inventory import model

SERIAL_GROUPS = ("load_balancer", "etcd", "control_plane")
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


def wave_kind(machine: model.Machine) -> str:
    """Return the group that decides a machine's wave. The control plane takes precedence."""
    return next(
        group for group in ("control_plane", "etcd", "load_balancer", "workers") if group in machine.groups
    )


def batch_size(batch: int | str, nodes: int) -> int:
    """Convert `batch`, a number or a percentage of `nodes`, to a count of at least one."""
    if isinstance(batch, int):
        return max(1, batch)
    return max(1, nodes * int(batch.rstrip("%")) // 100)


def plan_waves(
    machines: Sequence[model.Machine], changed: Collection[str], batch: int | str, *, back: bool = False
) -> tuple[Wave, ...]:
    """Return the waves for those of `machines` that are `changed`."""
    names: dict[str, list[str]] = {group: [] for group in TITLES}
    for machine in machines:
        if machine.name in changed:
            names[wave_kind(machine)].append(machine.name)
    worker_count = sum(wave_kind(machine) == "workers" for machine in machines)
    waves = [Wave(group, (name,)) for group in SERIAL_GROUPS for name in names[group]]
    waves += [
        Wave("workers", tuple(group))
        for group in _split_into_batches(names["workers"], batch_size(batch, worker_count))
    ]
    return tuple(reversed(waves)) if back else tuple(waves)


def _split_into_batches(names: Sequence[str], count: int) -> list[Sequence[str]]:
    return [names[start : start + count] for start in range(0, len(names), count)]


def describe_waves(waves: Sequence[Wave], restarts: Mapping[str, Sequence[str]] | None = None) -> list[str]:
    """Describe each wave in one line, with the units that restart."""
    descriptions = []
    for number, wave in enumerate(waves, 1):
        units = dict.fromkeys(unit for name in wave.machines for unit in (restarts or {}).get(name, ()))
        descriptions.append(
            f"{number}. {TITLES[wave.kind]} {', '.join(wave.machines)}"
            f"{': ' if units else ''}{', '.join(units)}"
        )
    return descriptions
