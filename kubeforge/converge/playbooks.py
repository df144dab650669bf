"""Applies the Ansible roles to every machine, and explains failed steps."""

import contextlib
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.converge import ansible, events, variables
from kubeforge.inventory import connection, model
from kubeforge.progress import CHANGED_PREFIX
from kubeforge.software.bundle import bundles
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
SITE_PLAYBOOK = "playbooks/site.yml"


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """Changed steps for each machine. `left_out` names those that still have changes because of a limit."""

    changed: dict[str, int]
    left_out: tuple[str, ...] = ()


def write_ansible_inventory(
    inventory: model.Inventory, state: states.ClusterState, bundle_of: Mapping[str, bundles.Bundle]
) -> dict[str, Any]:
    """Write the generated inventory that every playbook uses, and return it."""
    data = variables.build_ansible_inventory(inventory, state, bundle_of)
    states.write_atomic(state.ansible_dir / "inventory.yml", variables.dump_yaml(data))
    return data


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    bundle_of: Mapping[str, bundles.Bundle],
    progress: Progress,
    *,
    playbook: str = SITE_PLAYBOOK,
    log_name: str = "converge",
) -> Result:
    """Write the generated inventory and run the playbook.

    Raises: errors.ConvergeError naming the first machine that failed.
    """
    write_ansible_inventory(inventory, state, bundle_of)
    return play(inventory, state, progress, playbook=playbook, log_name=log_name)


@contextlib.contextmanager
def temporary_inventory(inventory: model.Inventory, state: states.ClusterState) -> Iterator[Path]:
    """Yield an `inventory_file` for `play`, which no later run can take for the cluster's."""
    with tempfile.TemporaryDirectory(prefix="kubeforge-inventory-") as directory:
        path = Path(directory, "inventory.yml")
        states.write_atomic(
            path, variables.dump_yaml(variables.build_ansible_inventory(inventory, state, {}))
        )
        yield path


def play(
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: Progress,
    *,
    playbook: str,
    log_name: str,
    arguments: Sequence[str] = (),
    observe: ansible.OnEvent | None = None,
    inventory_file: Path | None = None,
) -> Result:
    """Run a playbook with the existing generated inventory and extra ansible-playbook `arguments`.

    Raises: errors.ConvergeError naming the first machine that failed.
    """

    def on_event(event: events.Event) -> None:
        if observe:
            observe(event)
        if event.event == "start":
            progress(event.host, events.step_name(event.task))
        elif event.event == "result" and event.status == "changed":
            progress(event.host, f"{CHANGED_PREFIX}{event.task}")
        elif event.event == "retry":
            progress(event.host, f"{event.task} (waiting, {event.left} tries left)")

    result = ansible.run(
        playbook,
        state,
        len(inventory.machines),
        on_event,
        arguments=arguments,
        log_name=log_name,
        secrets=connection.password_environment(inventory),
        inventory_file=inventory_file,
        hosts=inventory.machines,
    )
    if result.failures:
        raise error_from_playbook_result(result)
    return Result(changed=result.summary.changed)


def error_from_playbook_result(result: ansible.PlaybookResult) -> errors.ConvergeError:
    return error_from_failures(result.failures, result.log)


def error_from_failures(failures: Sequence[events.Failure], log: Path) -> errors.ConvergeError:
    """Build an error from the first failure, naming the other machines that failed."""
    first_failure = failures[0]
    other_machines = [failure.machine for failure in failures[1:]]
    suffix = f" (also on {', '.join(other_machines)})" if other_machines else ""
    return errors.ConvergeError(
        f"{first_failure.machine}: step '{first_failure.step}' failed{suffix}: {first_failure.cause}",
        machine=first_failure.machine,
        step=first_failure.step,
        excerpt=first_failure.excerpt,
        log=str(log),
        hint=first_failure.hint,
    )
