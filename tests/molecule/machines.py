"""Makes and removes a Molecule scenario's machines: called by create.yml and destroy.yml.

A scenario's `inventory.yml` is an ordinary KubeForge inventory.  Its machines, certificates, bundle and
Ansible variables come from the code that `kubeforge up` uses, so a role is tested with what it really gets.

    machines.py create|join|destroy INVENTORY FOLDER
"""

import datetime
import subprocess
import sys
import threading
from pathlib import Path

import yaml

from control_plane.lib.tls import certificate_files
from kubeforge.converge import variables
from kubeforge.inventory import load, model
from kubeforge.objects import builtin_objects
from kubeforge.pki import issuing as pki
from kubeforge.providers import interface, provisioning
from kubeforge.software import selection as software
from kubeforge.software.bundle import bundles as bundle
from kubeforge.software.bundle import cpython, python_dependencies
from kubeforge.state import local as state


def print_step(*parts: str) -> None:
    """Print a step; create.yml reads from it whether anything was done."""
    print(*parts, flush=True)


def provider_of(inventory: model.Inventory, directory: state.ClusterState) -> interface.Provider:
    """Return the scenario's machine provider."""
    provider = provisioning.provider(inventory, directory)
    if provider is None:
        raise SystemExit(f"{inventory.path}: a scenario needs the provider local")
    return provider


def create(inventory: model.Inventory, directory: state.ClusterState, target: Path) -> None:
    """Create the machines, keys and bundle, and write Molecule's inventory to `target`."""
    directory.create_directory()
    machines = provider_of(inventory, directory).ensure(provisioning.machine_specs(inventory), print_step)
    inventory = provisioning.add_connection_details(inventory, machines, directory)
    pki.run(inventory, directory, datetime.datetime.now(datetime.UTC))
    admin = certificate_files.client_pair_from_kubeconfig(directory.super_admin_kubeconfig.read_text())
    assert admin is not None
    state.write_atomic(target.parent.parent / "admin.pem", admin.certificate + admin.key)
    python = cpython.pinned(python_dependencies.host_arch())
    bundles = bundle.run([python], inventory.settings.images, directory, lambda step: print_step("", step))
    software.run(inventory, {m.name: python.architecture for m in inventory.machines}, directory, print_step)
    data = variables.build_ansible_inventory(
        inventory, directory, {m.name: bundles[python.architecture] for m in inventory.cluster}
    )
    data["all"]["vars"]["ansible_ssh_common_args"] = f"-o UserKnownHostsFile={directory.known_hosts}"
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_text(yaml.safe_dump(data, sort_keys=False))


def run_egress_action(action: str, inventory: str) -> None:
    """Keep the machines from reaching anything outside this computer, or remove those rules."""
    command = [sys.executable, "-m", "tests.support.egress", action, str(Path(inventory).resolve())]
    subprocess.run(command, cwd=Path(__file__).resolve().parents[2], check=True)


def main() -> None:
    """Run the command given on the command line."""
    verb, path, ephemeral = sys.argv[1:]
    inventory = load.load(Path(path))
    directory = state.ClusterState(Path(ephemeral) / "state")
    target = Path(ephemeral) / "inventory" / "machines.yml"
    if verb == "create":
        run_egress_action("restrict", path)
        create(inventory, directory, target)
    elif verb == "join":
        token = pki.run(inventory, directory, datetime.datetime.now(datetime.UTC)).bootstrap_token
        builtin_objects.apply_when_api_ready(inventory, directory, token, threading.Event())
    else:
        provider_of(inventory, directory).destroy(print_step)
        run_egress_action("release", path)
        target.unlink(missing_ok=True)


if __name__ == "__main__":
    main()
