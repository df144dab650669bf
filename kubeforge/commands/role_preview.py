"""Runs the roles in check mode for `kubeforge plan`, and turns Ansible's events into items."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from kubeforge import vault_values
from kubeforge.change.step import Change, Context, Item, with_items
from kubeforge.commands.results import Bundles, LeftOut, Machines, Original, Provided
from kubeforge.converge import ansible, events, firewall, playbooks, role_inputs, selection
from kubeforge.effects.model import Disruption
from kubeforge.inventory import connection
from kubeforge.inventory.model import Inventory, Machine
from kubeforge.preflight import kubelet_certificates
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from kubeforge.state import run_logs
from kubeforge.workloads.controllers import list_names

_DRAINS = {
    "drain the node, because its pods have exclusive CPUs or pinned memory": "managers",
    "drain the node, because it gets another container runtime": "runtime",
}
"""What the kubelet's role reports, and which part of the node changes."""
_PACKAGE = re.compile(r"^package (\S+): (.+)$")
_IMAGE = re.compile(r"^image (\S+): (.+)$")
_SERVICE = re.compile(r"^(\S+): (start|restart|reload|enable|stop|disable)$")
_MAX_DIFF_LINES = 400
"""The maximum number of lines that are shown of a file's diff."""


def with_known_addresses(inventory: Inventory) -> Inventory:
    """Leave out the machines whose addresses a cloud has yet to choose."""
    return msgspec.structs.replace(
        inventory, machines=tuple(item for item in inventory.machines if item.address)
    )


def preview(change: Change, context: Context) -> Change:
    """Add what the roles would change on the machines that run."""
    machines, state, scope = context.results[Machines], context.state, context.scope
    if not machines.facts:
        return change
    inventory, absent = with_known_addresses(machines.inventory), context.results[Provided].absent
    kubelet_certificates.enable_verification(inventory, machines.facts, state, context.now)
    generated = playbooks.write_ansible_inventory(inventory, state, context.results[Bundles].by_machine)
    inputs = role_inputs.role_input_digests(generated, state.root)
    context.results.add(
        LeftOut(tuple(selection.outdated_machines_outside_limit(inventory, state, inputs, scope)))
    )
    in_scope = {
        it.name: it for it in inventory.machines if scope.includes_machine(it.name) and it.name not in absent
    }
    with_python = frozenset(name for name in in_scope if machines.facts[name].can_run_roles)
    items = [
        Item(
            "machine",
            f"install everything for {', '.join(bare.groups)}; without Python, it has no preview",
            name,
        )
        for name, bare in in_scope.items()
        if name not in with_python
    ]
    if len(inventory.machines) < len(machines.inventory.machines):
        items.append(
            Item("other", "add the new machines to the others' firewalls, once their addresses are known")
        )
    scope = msgspec.structs.replace(scope, limit=with_python)
    work = selection.select_machines_and_roles(inventory, state, inputs, scope, context.reporter.step)
    reported = _check(context, inventory, work) if work.machines else []
    found = items_from_events(reported)
    firewalls = {
        event.host: diff
        for event in reported
        for diff in event.diff
        if firewall.CONFIGURATION_PATH in (diff.after_header, diff.path)
    }
    for name, own in found.items():
        paths = {item.text for item in own}
        rules = _firewall_items(inventory, state, in_scope[name], paths, firewalls.get(name, events.Diff()))
        items += (msgspec.structs.replace(item, machine=name) for item in (*own, *rules))
    of_roles = disruption_of(found, change.disruption)
    return with_items(msgspec.structs.replace(change, disruption=of_roles), items)


def disruption_of(items_by_machine: Mapping[str, Sequence[Item]], known: Disruption) -> Disruption:
    """Add what the roles report to the `known` disruption. Each machine speaks only for itself."""

    def reporting(action: str, subject: str) -> list[str]:
        return [
            name
            for name, items in items_by_machine.items()
            if any((item.action, item.subject) == (action, subject) for item in items)
        ]

    switched = reporting("drain", "runtime")
    whole = Disruption.combined(
        [
            known,
            Disruption.of_drains(reporting("drain", "managers"), "its CPU or memory manager settings change"),
            Disruption.of_drains(switched, "it gets another container runtime"),
            Disruption(rebooted={name: f"{name} gets another container runtime" for name in switched}),
        ]
    )
    for unit in ("containerd", "kubelet"):
        if names := [it for it in reporting("restart", unit) if it not in whole.drained]:
            whole.changes_nodes |= unit == "kubelet"
            whole.notes.append(f"{unit} restarts on {list_names(names)}, which by itself stops no container")
    if names := reporting("stop", "gateway-haproxy"):
        whole.notes.append(f"Ingresses and Gateways are no longer served on {list_names(names)}")
    return whole


def _firewall_items(
    inventory: Inventory, state: states.ClusterState, machine: Machine, paths: set[str], diff: events.Diff
) -> Iterator[Item]:
    if firewall.CONFIGURATION_PATH in paths:
        lines = firewall.describe_rule_changes(inventory, machine, str(diff.before), str(diff.after))
        yield from (Item("firewall", line) for line in lines)
    if paths & {firewall.CONFIGURATION_PATH, firewall.PROGRAM_PATH}:
        try:
            yield from (Item("risk", text) for text in firewall.lockout_warnings(inventory, state, machine))
        except ssh.Unreachable as error:
            yield Item("risk", f"its own firewall rules could not be checked ({error})")


def _check(context: Context, inventory: Inventory, work: selection.Selection) -> list[events.Event]:
    state, found = context.results[Original].state, list[events.Event]()

    def on_event(event: events.Event) -> None:
        found.append(event)
        if event.event == "start":
            context.reporter.step(event.host, events.step_name(event.task))

    result = ansible.run(
        playbooks.SITE_PLAYBOOK,
        context.state,
        len(inventory.machines),
        on_event,
        arguments=("--check", "--diff", *work.playbook_arguments()),
        log_name="plan",
        secrets=connection.password_environment(inventory),
        hosts=[item for item in inventory.machines if item.name not in context.results[Provided].absent],
    )
    if state.exists():  # Keep Ansible's log, because the copy is deleted.
        states.write_atomic(run_logs.rotate_log(state, "plan"), result.log.read_bytes())
    if result.failures:
        error = playbooks.error_from_playbook_result(result)
        error.log_path = str(state.logs_dir / "plan.log") if state.exists() else ""
        raise error
    return found


def items_from_events(playbook_events: Iterable[events.Event]) -> dict[str, list[Item]]:
    """Return what check mode found for each machine, in the order it would happen."""
    items_by_machine: dict[str, list[Item]] = {}
    for event in playbook_events:
        if event.event == "result" and event.status == "changed":
            items = items_by_machine.setdefault(event.host, [])
            items += [item for item in _items_from_event(event) if item not in items]
    return items_by_machine


def _items_from_event(event: events.Event) -> list[Item]:
    items: list[Item] = []
    for diff in event.diff:
        if diff.prepared:
            items += _items_from_prepared_diff(diff)
        elif diff.before or diff.after:
            path = diff.after_header or diff.before_header or diff.path or event.task
            items.append(Item("file", path, diff=_unified_diff(diff)))
    if not items:
        names = f" ({', '.join(event.names)})" if event.names else ""
        items.append(Item("other", f"{event.task}{names}", action="configure"))
    return items


def _items_from_prepared_diff(diff: events.Diff) -> list[Item]:
    path = diff.after_header or diff.before_header
    if path:
        return [Item("file", path, diff="")]
    items = []
    for line in diff.prepared.splitlines():
        if match := _PACKAGE.match(line):
            items.append(Item("package", f"{match[1]} {match[2]}", action=match[2], subject=match[1]))
        elif match := _IMAGE.match(line):
            items.append(Item("image", f"{match[1]} {match[2]}"))
        elif match := _SERVICE.match(line):
            unit = match[1].removesuffix(".service")
            items.append(Item("service", f"{match[2]} {match[1]}", action=match[2], subject=unit))
        elif (text := line.strip()) in _DRAINS:
            items.append(Item("other", text, action="drain", subject=_DRAINS[text]))
        elif text:
            items.append(Item("other", text, action="configure"))
    return items


def _unified_diff(diff: events.Diff) -> str:
    lines = vault_values.diff(str(diff.before or ""), str(diff.after or ""))
    if len(lines) > _MAX_DIFF_LINES:
        lines = [*lines[:_MAX_DIFF_LINES], f"... {len(lines) - _MAX_DIFF_LINES} lines more"]
    return "\n".join(lines)
