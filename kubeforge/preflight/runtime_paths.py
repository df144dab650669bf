"""Checks that each of `runtimes` can run on the nodes that it selects, and notes NVIDIA's runtime. No I/O."""

from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath

from kubeforge.config import runtimes
from kubeforge.inventory import model
from kubeforge.preflight import facts

_ARCH_LABELS = {"x86_64": "amd64", "aarch64": "arm64"}
_FIRST_DEBIAN_WITH_WASM = 13
_INSTALLED_WITH_CONTAINERD = ("runc", "containerd-shim-runc-v2")


def paths(inventory: model.Inventory) -> tuple[str, ...]:
    """Return the programs to look for, without those of the packages that `up` installs."""
    configured = inventory.settings.runtimes
    packaged = {
        path
        for name, (_, path) in runtimes.PACKAGED.items()
        if name in configured and not configured[name].path
    }
    return tuple(sorted({runtime.path for runtime in configured.values() if runtime.path} - packaged))


def find_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    """Yield an error for each runtime that selects the machine and is missing on it.

    Only the labels that follow from the inventory count. An add-on that installs a runtime and then labels
    the node can therefore still do so.
    """
    if machine not in inventory.cluster:
        return
    labels = {
        "kubernetes.io/hostname": machine.name,
        "kubernetes.io/os": "linux",
        "kubernetes.io/arch": _ARCH_LABELS.get(machine_facts.arch, ""),
        **({"node-role.kubernetes.io/control-plane": ""} if machine in inventory.control_plane else {}),
        **machine.labels,
    }
    for name, runtime in inventory.settings.runtimes.items():
        comes_with_containerd = (
            PurePosixPath(runtime.path).name in _INSTALLED_WITH_CONTAINERD
            and "containerd" not in machine_facts.programs
        )
        is_selected = runtime.node_selector.items() <= labels.items()
        is_wasm = name in runtimes.packaged_wasm(inventory.settings.runtimes)
        if is_selected and is_wasm and (problem := _wasm_problem(machine_facts)):
            yield f"runtimes.{name}: {problem}, or set a node_selector that selects only other nodes"
        if is_selected and runtime.path in machine_facts.missing_programs and not comes_with_containerd:
            yield (
                f"runtimes.{name}.path: {runtime.path} does not exist or is not an executable file, so pods "
                "of this RuntimeClass could not start here; install it, correct the path, or set a "
                "node_selector that selects only the nodes that have it"
            )


def _wasm_problem(found: facts.Facts) -> str:
    """Return why crun could not run Wasm on a machine, and what to do."""
    is_old = found.os_version.isdecimal() and float(found.os_version) < _FIRST_DEBIAN_WITH_WASM
    if found.os != "debian" or is_old:
        return (
            f"it needs crun and WasmEdge from Debian {_FIRST_DEBIAN_WITH_WASM} or newer, and this is "
            f"{found.os} {found.os_version}; install a Wasm shim yourself and set its path"
        )
    if found.uses_base_tree:
        return "crun and WasmEdge are not among the bundled system packages; install them and set the path"
    if found.has_hybrid_cgroups:
        return "crun does not work with this hybrid cgroup hierarchy; boot the machine with cgroup v2"
    return ""


def with_detected_runtimes(
    inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts]
) -> model.Inventory:
    """Return the inventory with whether a node has NVIDIA's runtime."""
    is_found = any(facts_by_name[machine.name].has_nvidia_runtime for machine in inventory.cluster)
    return inventory.derive(has_nvidia_runtime=is_found)
