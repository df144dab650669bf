"""Installs kubectl and crictl once the cluster is up. Every failure is only a warning."""

import base64
import functools
import shutil
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from kubeforge import errors, fan_out
from kubeforge.inventory import connection, model
from kubeforge.software import client_tools, packages
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_UPLOADS_AT_ONCE = 8
"""Each one holds its package in memory."""


def run(
    inventory: model.Inventory,
    architectures: Mapping[str, str],
    state: states.ClusterState,
    progress: Callable[[str], None],
) -> list[str]:
    """Provide the tools on this computer and on the machines in `architectures`, and return the warnings."""
    warnings: list[str] = []
    is_expected = client_tools.is_downloading_expected(inventory.settings.software)
    if is_expected or not shutil.which("kubectl"):
        try:
            client_tools.provide_kubectl(inventory, state, progress)
        except (errors.BundleError, OSError) as error:
            warnings.append(_describe("kubectl", error))
    if is_expected:
        warnings += _install_on_machines(inventory, architectures, state, progress)
    # The same download may have failed for this computer and for the machines.
    return list({warning.partition(":")[0]: warning for warning in reversed(warnings)}.values())[::-1]


def _describe(program: str, error: errors.BundleError | OSError) -> str:
    hint = f"; {error.hint}" if isinstance(error, errors.BundleError) else ""
    return f"{program} was not installed: {' '.join(str(error).splitlines())}{hint}"


def _install_on_machines(
    inventory: model.Inventory,
    architectures: Mapping[str, str],
    state: states.ClusterState,
    progress: Callable[[str], None],
) -> Iterator[str]:
    machines_by_tool: dict[tuple[str, str], list[model.Machine]] = {}
    for machine in inventory.machines:
        for program in client_tools.programs_of(inventory, machine) if machine.name in architectures else ():
            # On this computer, the user's own program can be anywhere on the PATH.
            own_path = shutil.which(program) if machine.is_admin_host else None
            if own_path in (None, f"/usr/local/bin/{program}"):
                machines_by_tool.setdefault((program, architectures[machine.name]), []).append(machine)
    for (program, architecture), machines in machines_by_tool.items():
        try:
            package = client_tools.fetch_package(program, inventory, architecture, progress)
        except (errors.BundleError, OSError) as error:
            yield _describe(program, error)
            continue
        limit = connection.parallel_connections(inventory)
        for function in (_needs_package, _install_package):
            call = functools.partial(function, package, state.known_hosts)
            outcomes = fan_out.outcomes(call, machines, expected=ssh.Unreachable, limit=limit)
            yield from (f"{program} was not installed on {item.error}" for item in outcomes if item.error)
            machines = [item.item for item in outcomes if not item.error and item.result()]
            limit = min(limit, _UPLOADS_AT_ONCE)


def _needs_package(package: packages.Package, known_hosts: Path, machine: model.Machine) -> bool:
    with ssh.connect(machine, known_hosts) as client:
        return ssh.run(client, client_tools.needs_script(package)).stdout.strip() == "needed"


def _install_package(package: packages.Package, known_hosts: Path, machine: model.Machine) -> bool:
    content = base64.b64encode(Path(package.archive).read_bytes()).decode()
    with ssh.connect(machine, known_hosts) as client:
        ssh.run_as_root(client, machine, client_tools.install_script(package), content)
    return True
