"""What `status` expects and advises while an adoption is open."""

import re
from collections.abc import Iterable

import msgspec

from kubeforge.inventory import model
from kubeforge.state import local as states

_COMPONENTS_OF_PHASE = {
    "apiserver": ("control_plane", ("kube-apiserver",)),
    "controllers": ("control_plane", ("kube-controller-manager", "kube-scheduler")),
    "etcd": ("etcd", ("etcd",)),
    "node": ("cluster", ("kubelet", "kube-proxy")),
}
_REFUSED_COMMAND = re.compile(r"\bkubeforge (?!adopt|backup|logs|ssh|state|status|support-bundle)[a-z]")


class Progress(msgspec.Struct, frozen=True):
    """The fields of `kubeforge.adoption.record.Record` that `status` needs."""

    direction: str = "adopt"
    done: tuple[str, ...] = ()


def read_progress(state: states.ClusterState) -> Progress | None:
    """Return the progress of an open adoption, if there is one."""
    try:
        return msgspec.json.decode(state.adoption_file.read_bytes(), type=Progress)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError:
        return Progress()  # `kubeforge adopt`, which is then advised, says how to repair the record.


def unconverted_components(
    inventory: model.Inventory, machine: model.Machine, progress: Progress | None
) -> frozenset[str]:
    """Return the components that a machine may still run as the previous installer's pods or units."""
    return frozenset(
        component
        for phase, (group, components) in _COMPONENTS_OF_PHASE.items()
        if progress
        and machine in getattr(inventory, group)
        and f"{phase} {machine.name}" not in progress.done
        for component in components
    )


def next_step(inventory: model.Inventory, progress: Progress) -> str:
    """Say how far the adoption has come, and which commands continue it."""
    if progress.direction != "adopt":
        command = f"kubeforge adopt --{progress.direction}"
        return f"The adoption is open: `{command}` has not finished. If it has stopped, run it again."
    names = [
        machine.name for machine in inventory.machines if unconverted_components(inventory, machine, progress)
    ]
    if not names:
        return "The adoption is open: run `kubeforge adopt` with --finish or --undo."
    return (
        f"The adoption is open, and previous components still run on {', '.join(names)}. "
        "Continue it with `kubeforge adopt`, or go back with `kubeforge adopt --undo`."
    )


def allowed_advice(remedy: str) -> str:
    """Return the sentences of a remedy that advise no command which an open adoption refuses."""
    return " ".join(text for text in re.split(r"(?<=\.) ", remedy) if not _REFUSED_COMMAND.search(text))


def without_refused_advice(lines: Iterable[str]) -> tuple[str, ...]:
    """Remove the sentences and clauses that advise a command which an open adoption refuses."""
    result = []
    for line in lines:
        if _REFUSED_COMMAND.search(line):
            finding, *remedies = re.split(r"(?<=[.;]) ", line)
            allowed_remedies = (text for text in remedies if not _REFUSED_COMMAND.search(text))
            result.append(" ".join((finding, *allowed_remedies)).rstrip(".;") + ".")
        else:
            result.append(line)
    return tuple(result)
