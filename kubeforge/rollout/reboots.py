"""The one way to reboot machines: drain them, reboot them, and wait until all that worked there works again.

A machine's boot is recorded in the journal before it is ended, together with what worked in it. So a later
run reboots no machine twice, and waits for the same things.
"""

import contextlib
import functools
import hashlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import PODS
from control_plane.client import rest
from kubeforge import api_session, errors, fan_out, progress, waiting
from kubeforge.consent import Consent
from kubeforge.converge import ansible
from kubeforge.effects.model import Disruption
from kubeforge.health import functions, service_health
from kubeforge.inventory import model
from kubeforge.providers import interface, provisioning
from kubeforge.remote_state.session import Session
from kubeforge.rollout import boots, draining, redundancy, rollout
from kubeforge.ssh import client as ssh
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.workloads import controllers, eviction, recovery

TIMEOUT_SECONDS = 900.0
"""How long a machine may take to boot, and then its services and pods to make progress."""
CANCEL = "kubeforge reboot --cancel"
_PEER_SECONDS = 30.0
_POLL = 2.0


def drains(inventory: model.Inventory) -> bool:
    """The pods of a single node have nowhere to go, and return sooner if they stay."""
    return inventory.settings.upgrade.drain != "never" and len(inventory.cluster) > 1


def disruption_of(inventory: model.Inventory, names: Collection[str]) -> Disruption:
    nodes = [machine.name for machine in inventory.cluster if machine.name in names]
    disruption = Disruption.of_drains(nodes if drains(inventory) else (), "it is rebooted")
    disruption.rebooted = {name: f"{name} is rebooted" for name in nodes}
    disruption.notes = [
        f"the API is unavailable while {name} reboots, because no other machine can take its place"
        for name in names
        if redundancy.is_irreplaceable(inventory, name)
    ]
    return disruption


def unfinished(state: states.ClusterState) -> journal.Entry | None:
    return next(iter(journal.entries(state, journal.REBOOT)), None)


def begun(state: states.ClusterState) -> dict[str, journal.Boot]:
    """Return the machines that a run has begun to reboot, and has not seen working again."""
    entry = unfinished(state)
    return entry.boots if entry else {}


def read_working_units(
    inventory: model.Inventory, state: states.ClusterState, names: Collection[str]
) -> dict[str, list[str]]:
    """Machines that cannot be checked are left out."""
    reports = service_health.read_service_reports(inventory, list(names), state, functions.Request())
    return {name: redundancy.working_units(report) for name, report in reports.items() if not report.error}


class Rebooter:
    """Reboots the waves of one `command`, which is the one that continues after an interruption.

    A reboot ends the machine's part of the cluster lock, which is `held` again afterwards.
    """

    def __init__(
        self,
        inventory: model.Inventory,
        state: states.ClusterState,
        reporter: progress.Reporter,
        consent: Consent,
        held: Session | None,
        command: str,
        timeout: float = TIMEOUT_SECONDS,
    ) -> None:
        self.inventory, self.state, self.reporter = inventory, state, reporter
        self.consent, self.command, self._held, self._timeout = consent, command, held, timeout
        self._machines = {machine.name: machine for machine in inventory.machines}
        self._report = functools.partial(reporter.step, "")

    def announce(self, names: Collection[str]) -> None:
        """Record that these machines are going to be rebooted."""
        self._record(pending=names)

    def reboot(self, names: Sequence[str], *, waits: bool = True) -> None:
        """Reboot the machines together. Without `waits`, the next run does the rest.

        Raises: errors.VerifyError. The nodes then stay cordoned.
        """
        with self._explaining(names):
            # A machine that does not respond may be booting, or may never have begun to.
            self._wait_for_machines([name for name in names if name in begun(self.state)])
            running = [name for name in names if not self._has_left_its_boot(name)]
            self._require_redundancy(running)
            self.announce(names)
            if running and drains(self.inventory):
                draining.drain_nodes(self.state, running, self.reporter.step, self.consent)
                self._require_redundancy(running)
            self._record(started=self._observe([name for name in names if name not in begun(self.state)]))
            before = {name: boot for name, boot in begun(self.state).items() if name in names}
            if held := self._held:
                held.release_locks(*names)
            if not waits:
                for name, boot in before.items():
                    boots.end(self._machines[name], self.state, boot.identity)
                return
            self._wait_for_machines(before, ends=True)
            ansible.drop_ssh_connections(self.state)
            if held:
                held.acquire_locks(self.inventory.control_plane)
            self._wait(lambda: self._service_problems(before))
            draining.release_nodes(self.state, names)
            self._wait_for_workloads(before)
        self._record(done=names)

    @contextlib.contextmanager
    def _explaining(self, names: Sequence[str]) -> Iterator[None]:
        advice = f"then continue with: {self.command}; or give up with: {CANCEL}"
        try:
            yield
        except ssh.Unreachable as error:
            raise errors.VerifyError(str(error), hint=f"{error.hint}; {advice}") from error
        except waiting.TimedOut as error:
            error.hint = (
                f"check the console of {', '.join(names)}, or see: kubeforge logs -m {names[0]}; {advice}"
            )
            raise

    def _record(
        self,
        *,
        pending: Collection[str] = (),
        started: Mapping[str, journal.Boot] | None = None,
        done: Collection[str] = (),
    ) -> None:
        old = unfinished(self.state)
        entry = old or journal.Entry(kind=journal.REBOOT, subject="a rolling reboot", command=self.command)
        names = dict.fromkeys((*entry.machines, *pending))
        remaining = tuple(name for name in names if name in self._machines and name not in done)
        recorded = {
            name: boot for name, boot in {**entry.boots, **(started or {})}.items() if name in remaining
        }
        left = f"remaining: {', '.join(remaining)}"
        entry = msgspec.structs.replace(entry, machines=remaining, boots=recorded, progress=left)
        if not remaining:
            journal.finish(self.state, journal.REBOOT)
            for warning in journal.share(self.state):
                self.reporter.note(f"warning: {warning}")
        elif entry != old or started is not None:
            journal.write(self.state, entry)

    def _has_left_its_boot(self, name: str) -> bool:
        boot = begun(self.state).get(name)
        try:
            return boot is not None and boots.read(self._machines[name], self.state) != boot.identity
        except ssh.Unreachable:  # It has just responded, so it is shutting down.
            return True

    def _require_redundancy(self, names: Sequence[str]) -> None:
        duties = [duty for name in names for duty in redundancy.duties_of(self.inventory, name)]
        peers = {peer for duty in duties if len(duty.machines) > duty.needed for peer in duty.machines}
        wait = waiting.ProgressTimeout(_PEER_SECONDS, _POLL, report=self._report)
        while peers:
            working = read_working_units(self.inventory, self.state, peers)
            problems = [text for name in names for text in redundancy.problems(self.inventory, name, working)]
            if not problems:
                return
            hint = f"see: kubeforge status; repair that, and continue with: {self.command}"
            wait.sleep_sync(problems[0], error=errors.VerifyError("\n".join(problems), hint=hint))

    def _observe(self, names: Sequence[str]) -> dict[str, journal.Boot]:
        """Raises: ssh.Unreachable, api_session.ApiError."""
        if not names:
            return {}
        identities = fan_out.run(lambda name: boots.read(self._machines[name], self.state), names)
        pods = {name: self._read_pods(name) for name in names}
        working = read_working_units(self.inventory, self.state, names)
        health = rollout.read_health(self.state, names, all_nodes=False)
        return {
            name: journal.Boot(
                identity=identity,
                units=tuple(
                    working.get(name, service_health.required_units(self.inventory, self._machines[name]))
                ),
                heartbeat="" if name in health.not_ready else health.heartbeats.get(name, ""),
                pods={meta.uid_of(pod): _containers(pod) for pod in pods[name] if controllers.is_ready(pod)},
            )
            for name, identity in zip(names, identities, strict=True)
        }

    def _read_pods(self, node: str) -> list[Object]:
        listed = api_session.run(
            self.state,
            lambda api: api.list(PODS, field_selector=f"spec.nodeName={node}"),
            doing=f"listing the pods of {node}",
        )
        return [pod for pod in listed.items if not (controllers.is_finished(pod) or meta.is_deleting(pod))]

    def _wait(self, find_problems: Callable[[], list[str]]) -> None:
        wait = waiting.ProgressTimeout(self._timeout, _POLL, report=self._report)
        while problems := find_problems():
            wait.sleep_sync(problems[0], state=len(problems))

    def _wait_for_machines(self, names: Collection[str], *, ends: bool = False) -> None:
        """Wait until they respond. If this `ends` their recorded boots, only a new boot counts."""
        remaining, before = dict.fromkeys(names), begun(self.state)
        is_local = self.inventory.settings.provider == "local"
        provider = provisioning.provider(self.inventory, self.state) if is_local else None

        def find_problem(name: str) -> str:
            machine, identity = self._machines[name], before[name].identity
            try:
                if not ends:
                    boots.read(machine, self.state)
                elif boots.end(machine, self.state, identity) == identity:
                    return f"{name} is shutting down"
            except ssh.Unreachable as error:
                if provider:  # A container only exits. If it has not yet, the next poll starts it.
                    with contextlib.suppress(interface.ProvisionError):
                        provider.power_on(name)
                return f"{name} has not come back from its reboot: {error.cause}"
            del remaining[name]
            return ""

        self._wait(lambda: list(filter(None, fan_out.run(find_problem, list(remaining)))))

    def _service_problems(self, before: Mapping[str, journal.Boot]) -> list[str]:
        reports = service_health.read_service_reports(
            self.inventory, list(before), self.state, functions.Request()
        )
        problems = []
        for name, report in reports.items():
            missing = service_health.Service(problem=report.error or "it is not installed")
            problems += [
                service_health.describe_failure(
                    name, unit, service_health.with_essential_functions(report.services.get(unit, missing))
                )
                for unit in before[name].units
                if unit not in redundancy.working_units(report)
                and unit in service_health.required_units(self.inventory, self._machines[name])
            ]
        if problems:
            return problems
        health = rollout.read_health(self.state, list(before), all_nodes=False)
        if health.silent:
            return [f"the API is unavailable: {health.silent}"]
        for name, boot in before.items():
            if boot.heartbeat and name in health.not_ready:
                problems.append(f"{name} is not Ready: {health.not_ready[name]}")
            elif boot.heartbeat and health.heartbeats.get(name) == boot.heartbeat:
                problems.append(f"the kubelet of {name} has not reported since the reboot")
        return problems

    def _wait_for_workloads(self, before: Mapping[str, journal.Boot]) -> None:
        """Wait for the pods that stayed on the nodes, and for those that fit nowhere else."""

        def pod_problems() -> list[str]:
            # Until the kubelet has replaced its containers, a pod has its status from before the reboot.
            return [
                f"the pod {meta.key_of(pod)} is not ready again on {name}"
                for name, boot in before.items()
                for pod in (self._read_pods(name) if boot.pods else ())
                if (old := boot.pods.get(meta.uid_of(pod)))
                and (old == _containers(pod) or not controllers.is_ready(pod))
            ]

        try:
            self._wait(pod_problems)
        except waiting.TimedOut as error:
            if not self.consent.downtime:
                raise
            self.reporter.note(f"warning: {error.reason}; continuing because of {recovery.DOWNTIME_FLAG}")
        recover = functools.partial(self._wait_for_evicted, names=before.keys())
        api_session.run(self.state, recover, patience=api_session.Patience.LONG, repeatable=True)

    async def _wait_for_evicted(self, api: rest.Client, names: Collection[str]) -> None:
        losses = [] if self.consent.downtime else await recovery.read_losses(api)
        request = eviction.Request(
            selects=lambda pod: False,
            awaited=[loss.workload.uid for loss in losses if loss.node in names],
            stall_seconds=self._timeout,
            doing="waiting for evicted pods to return",
            hint=f"repair those workloads, and continue with: {self.command}; "
            f"to accept their outage, add {recovery.DOWNTIME_FLAG}",
        )
        await eviction.evict_pods(api, request, self._report)


def _containers(pod: Object) -> str:
    """Return a digest of the IDs of a pod's containers, whose length the node chooses."""
    ids = [status.get("containerID") for status in pod["status"].get("containerStatuses") or ()]
    return hashlib.sha256(msgspec.json.encode(ids)).hexdigest()[:12]
