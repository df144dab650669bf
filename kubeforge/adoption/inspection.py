"""Finds a cluster's machines, reads them, and runs every check that must pass before an adoption."""

import tempfile
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from control_plane.api import meta
from kubeforge import errors, fan_out
from kubeforge.adoption import assessment, machines, objects
from kubeforge.inventory import load, model
from kubeforge.preflight import checks, facts, inspection
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
_REPLACED_COMPONENTS = (
    "etcd",
    "kube-apiserver",
    "kube-controller",
    "kube-scheduler",
    "kube-proxy",
    "kubelet",
)
"""Process names, which the kernel cuts at 15 characters."""


def inspect_cluster(
    source: model.Machine | model.Inventory,
    progress: Progress,
    known_hosts: Path | None = None,
    *,
    compare: bool = True,
    upstream_path: str | None = None,
) -> assessment.Assessment:
    """Assess the cluster of a control-plane machine, or of an inventory.

    Without `compare`, an inventory only says how to reach the machines, and its settings are not checked.
    Then `upstream_path` keeps upstream's binaries, as for `assessment.assess_cluster`.

    Raises: errors.MachineError, errors.VerifyError if the cluster cannot be read.
    """
    user_inventory = source if isinstance(source, model.Inventory) else None
    if user_inventory and compare and user_inventory.settings.upstream.version:
        upstream_path = user_inventory.settings.upstream.path
    entry = source if isinstance(source, model.Machine) else source.control_plane[0]
    with tempfile.TemporaryDirectory(prefix="kubeforge-adopt-") as directory:
        scratch_state = states.ClusterState(Path(directory))
        hosts = known_hosts or scratch_state.known_hosts

        def survey_machine(machine: model.Machine) -> machines.Survey:
            progress(machine.name, "reading its configuration")
            return machines.survey_machine(machine, hosts)

        first_survey = survey_machine(entry)
        progress("", "reading the API")
        cluster = objects.read(first_survey, scratch_state)
        members = (
            user_inventory.machines if user_inventory else tuple(_discover_machines(first_survey, cluster))
        )
        surveys = fan_out.run(survey_machine, members, limit=32)
        names = [meta.name_of(node) for node in cluster.nodes]
        if not any(
            {"kubelet", "kube-apiserver"} <= machine_survey.programs.keys()
            and machine_survey.machine.name in names
            for machine_survey in surveys
        ):
            problem = "no control-plane machine has a running kubelet and the name of a node"
            raise errors.MachineError([problem], hint=f"the nodes are: {', '.join(names[:20])}")
        assessment_result = assessment.assess_cluster(surveys, cluster, upstream_path)
        derived_inventory, blockers = inventory_problems(
            assessment_result, user_inventory if compare else None, scratch_state.root
        )
        if derived_inventory:
            inventory = user_inventory if user_inventory and compare else derived_inventory
            blockers += _run_preflight_checks(
                inventory, read_machine_facts(user_inventory or derived_inventory, hosts, progress)
            )
    return msgspec.structs.replace(assessment_result, blockers=assessment_result.blockers + blockers)


def inventory_problems(
    assessed: assessment.Assessment, user_inventory: model.Inventory | None, directory: Path
) -> tuple[model.Inventory | None, list[str]]:
    """Return the derived inventory, and what is wrong with the one that the adoption would use.

    That is `user_inventory` if there is one, whose edits may have corrected errors in the derived one.
    """
    path = directory / "inventory.yml"
    states.write_atomic(path, assessed.inventory)
    derived_inventory, problems = load.load_with_problems(path)
    if problems and user_inventory is None:
        # Other blockers, such as an unsupported flag, tend to be the cause of these errors.
        lines = [] if assessed.blockers else problems
        return None, [line.replace(f"{directory}/", "the derived ") for line in lines]
    return derived_inventory, list(
        assessment.unsafe_inventory_differences(
            user_inventory or derived_inventory, derived_inventory, assessed.etcd_version
        )
    )


def read_machine_facts(
    inventory: model.Inventory, known_hosts: Path, progress: Progress
) -> dict[str, facts.Facts]:
    """Return the facts of all machines. Raises: errors.MachineError if one is unreachable."""
    facts_by_machine, unreachable_errors = inspection.gather_all_facts(inventory, known_hosts, progress)
    if unreachable_errors:
        raise errors.MachineError(list(map(str, unreachable_errors)), hint=unreachable_errors[0].hint)
    return facts_by_machine


def _discover_machines(first_survey: machines.Survey, cluster: objects.Objects) -> Iterator[model.Machine]:
    """Yield the nodes and the external etcd machines, with the SSH settings of the first machine."""
    server = first_survey.programs["kube-apiserver"]
    names = {
        node_ips[0]: meta.name_of(node)
        for node in cluster.nodes
        if (node_ips := assessment.internal_addresses(node))
    }
    for number, url in enumerate(server.flag_value("etcd-servers").split(","), 1):
        host = urllib.parse.urlsplit(url).hostname
        if host and not machines.is_loopback(host):
            try:
                names.setdefault(load.resolve_hostname(host, 4), f"etcd-{number}")
            except OSError as error:
                problem = f"the etcd machine {host} does not resolve on this computer"
                raise errors.MachineError(
                    [problem], hint="list the machines in an inventory, and use -i"
                ) from error
    for address, name in names.items():
        host = first_survey.machine.ssh_host if address == server.flag_value("advertise-address") else address
        variables = {**first_survey.machine.variables, "ansible_host": host}
        yield model.Machine(name=name, address=address, groups=(), variables=variables)


def _run_preflight_checks(inventory: model.Inventory, facts_by_machine: dict[str, facts.Facts]) -> list[str]:
    """Run the checks of `up`, without objecting to the cluster that is adopted."""
    filtered_facts = {
        name: msgspec.structs.replace(
            machine_facts,
            authorities=frozenset(),
            foreign=tuple(
                installation for installation in machine_facts.foreign if installation.what != "kubeadm"
            ),
            settings=(),
            listeners=tuple(
                listener
                for listener in machine_facts.listeners
                if listener.process not in _REPLACED_COMPONENTS
            ),
        )
        for name, machine_facts in facts_by_machine.items()
    }
    return checks.problems(inventory, filtered_facts, is_adopted=True)
