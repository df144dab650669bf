"""Collects facts from all machines in parallel, and reports all errors together."""

import time
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

import msgspec
import paramiko

from kubeforge import errors, fan_out
from kubeforge.inventory import connection, example_addresses, members, model
from kubeforge.preflight import (
    checks,
    facts,
    immutable_settings,
    ownership,
    runtime_paths,
    second_addresses,
    sudo,
    trust,
)
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import identity
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]


def run(
    inventory: model.Inventory,
    known_hosts: Path,
    progress: Progress,
    fingerprint: identity.Fingerprint = identity.EMPTY_FINGERPRINT,
    excluded: Mapping[str, facts.Facts | None] | None = None,
    check_first: Callable[[Mapping[str, facts.Facts]], model.Inventory | None] = lambda facts_by_name: None,
    recorded: Mapping[str, members.Member] | None = None,
    absent: Collection[str] = (),
) -> dict[str, facts.Facts]:
    """Check all machines and return their facts by name. `fingerprint` identifies this cluster's machines.

    Machines in `excluded` will not be changed, so they are not checked. Their given facts stand in if they
    are unreachable. `check_first` gets the facts if there are some for each machine, and can return
    another inventory to check. `recorded` are the cluster's members as of the last run. The `absent` machines
    do not run, so they are not contacted, and have no facts in the result.

    Raises: errors.MachineError with one line for each error.
    """
    example_addresses.reject_example_addresses(inventory)
    excluded = excluded or {}
    present = tuple(machine for machine in inventory.machines if machine.name not in absent)
    facts_by_name, unreachable_errors = gather_all_facts(
        msgspec.structs.replace(inventory, machines=present), known_hosts, progress
    )
    facts_by_name = {
        name: machine_facts for name, machine_facts in excluded.items() if machine_facts
    } | facts_by_name
    facts_by_name = trust.restrict_to_roles(inventory, facts_by_name, recorded or {})
    checked_facts = {
        name: machine_facts for name, machine_facts in facts_by_name.items() if name not in excluded
    }
    unreachable_errors = [error for error in unreachable_errors if error.machine not in facts_by_name]
    if not unreachable_errors:
        inventory = check_first(facts_by_name) or inventory
    problems = [str(error) for error in sorted(unreachable_errors, key=lambda error: error.machine)]
    inventory = msgspec.structs.replace(
        inventory,
        machines=tuple(item for item in inventory.machines if item.address or item.name not in absent),
        predates_dns_port=fingerprint.predates_dns_port,
    )
    problems += checks.problems(inventory, checked_facts, fingerprint)
    problems += second_addresses.find_problems(inventory, facts_by_name, recorded or {})
    # Only the control plane knows the cluster's settings, also in a run that does not change it.
    for name, machine_facts in trust.of_control_plane(inventory, facts_by_name).items():
        if name in excluded and ownership.belongs_to_cluster(machine_facts, fingerprint):
            problems += [
                f"{name}: {text}" for text in immutable_settings.find_problems(inventory, machine_facts)
            ]
    if problems:
        hint = (
            unreachable_errors[0].hint
            if unreachable_errors
            else "nothing was changed; fix the machines and run the command again"
        )
        raise errors.MachineError(problems, hint=hint)
    return {machine.name: facts_by_name[machine.name] for machine in present}


def cache_facts(state: states.ClusterState, facts_by_name: Mapping[str, facts.Facts]) -> None:
    """Keep the facts for a later run with `--limit`, during which a machine may be down."""
    # This run may change the tunnel, and the old one would then look like a pending change.
    kept = {name: msgspec.structs.replace(found, tunnel_port=None) for name, found in facts_by_name.items()}
    states.write_atomic(state.ansible_dir / "facts.json", msgspec.json.encode(kept))


def read_cached_facts(state: states.ClusterState) -> dict[str, facts.Facts]:
    try:
        return msgspec.json.decode(
            (state.ansible_dir / "facts.json").read_bytes(), type=dict[str, facts.Facts]
        )
    except FileNotFoundError, msgspec.DecodeError:
        return {}


def cached_facts_outside_limit(
    inventory: model.Inventory, state: states.ClusterState, limit: Collection[str] | None
) -> dict[str, facts.Facts | None]:
    """Return the machines outside `limit`, with their remembered facts."""
    if limit is None:
        return {}
    cached_facts = read_cached_facts(state)
    return {
        machine.name: cached_facts.get(machine.name)
        for machine in inventory.machines
        if machine.name not in limit
    }


def gather_all_facts(
    inventory: model.Inventory, known_hosts: Path, progress: Progress
) -> tuple[dict[str, facts.Facts], list[ssh.Unreachable]]:
    """Return the facts of reachable machines, and the errors of the others."""

    def gather(machine: model.Machine) -> facts.Facts:
        machine_facts = gather_facts(machine, known_hosts, runtime_paths.paths(inventory))
        progress(machine.name, "answers")
        return checks.with_package_choice(inventory, machine_facts)

    limit = connection.parallel_connections(inventory)
    outcomes = fan_out.outcomes(gather, inventory.machines, expected=ssh.Unreachable, limit=limit)
    return (
        {outcome.item.name: outcome.result() for outcome in outcomes if not outcome.error},
        [outcome.error for outcome in outcomes if outcome.error],
    )


def gather_facts(machine: model.Machine, known_hosts: Path, programs: Collection[str] = ()) -> facts.Facts:
    """Return one machine's facts, including which of the paths in `programs` it lacks.

    Raises: ssh.Unreachable.
    """
    with ssh.connect(machine, known_hosts) as client:
        try:
            script = shell.with_path(facts.SCRIPT + facts.program_checks(programs))
            as_root, password = shell.wrap_as_root(machine, script)
            # One sudo for the whole script. Without sudo it still runs, so that every problem is reported.
            has_root_access = (
                machine.ssh_user == "root" or sudo.is_passwordless(client, machine) or bool(password)
            )
            sent_at = time.time()
            output = ssh.run(client, as_root if has_root_access else script, password)
        except (OSError, EOFError, paramiko.SSHException) as error:
            raise ssh.Unreachable(
                machine.name, f"the connection broke: {str(error) or type(error).__name__}", "try again"
            ) from error
    if password and output.code and not output.stdout:
        # sudo repeats its message for each attempt.
        reason = " ".join(dict.fromkeys(filter(None, output.stderr.splitlines())))
        raise ssh.Unreachable(
            machine.name,
            f"sudo refuses {machine.ssh_user}: {reason or 'the password is wrong'}",
            sudo.requiretty_remedy(machine)
            if "must have a tty" in output.stderr
            else "correct ansible_become_password, or the password that you entered for -K",
        )
    if output.code and not output.stdout:
        raise ssh.Unreachable(
            machine.name,
            output.stderr.strip() or f"commands exit with code {output.code}",
            f"check that {machine.ssh_user} has a working shell, or set another ansible_user",
        )
    parsed_facts = facts.parse(output.stdout)
    return msgspec.structs.replace(
        parsed_facts, clock_offset=facts.clock_offset(parsed_facts.time, sent_at, time.time())
    )
