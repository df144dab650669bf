"""Tests with real objects that what worked for users before a wave still works after it."""

import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterator

from control_plane.client import rest
from kubeforge import api_session
from kubeforge.health import functions, machine_paths, service_health
from kubeforge.inventory import model
from kubeforge.rollout import health_gate, leadership, probes
from kubeforge.state import local as states

_POD_PATH_UNITS = frozenset({"containerd", "kube-apiserver", "kube-network", "kube-proxy", "kubelet"})
_SETTLE_SECONDS = 5.0
"""Seconds that a new Service may take to work."""


class FunctionGate:
    """Records what works before the `units` of the machine `name` change, and compares afterwards."""

    def __init__(
        self,
        inventory: model.Inventory,
        state: states.ClusterState,
        name: str,
        units: Collection[str],
        progress: Callable[[str, str], None],
        slowdown: float,
    ) -> None:
        self._inventory, self._state, self._name, self._units = inventory, state, name, frozenset(units)
        self._progress, self._slowdown = progress, slowdown
        self._probe: functions.Probe | None = None
        self._token = ""
        self._reports_before: dict[str, service_health.Report] = {}
        self._working_controllers: set[str] = set()
        self._awaits_handover = set(self._units & leadership.UNITS)

    def record(self, ready_nodes: Collection[str]) -> None:
        """Create the test objects, and note what works. A policy may forbid some of them."""
        settings = self._inventory.settings
        if "kube-apiserver" in self._units:
            with self._reporting_what_is_untested("existing tokens"):
                self._token = self._test(probes.issue_token)
        if self._units & _POD_PATH_UNITS and self._name in ready_nodes:
            nodes = [machine.name for machine in self._inventory.cluster if machine.name in ready_nodes]
            other_nodes = [node for node in nodes if node != self._name]
            node_by_pod = {"local": self._name} | ({"remote": other_nodes[-1]} if other_nodes else {})
            with self._reporting_what_is_untested("connections to pods"):
                self._probe = self._test(
                    lambda api: probes.start_servers(api, settings, node_by_pod, self._slowdown)
                )
        if self._probe or self._token:
            self._reports_before = self._read_reports(_SETTLE_SECONDS * self._slowdown)
        if self._units & leadership.UNITS:
            with self._reporting_what_is_untested("the controllers"):
                results = self._check_controllers()
                self._working_controllers = {name for name, problem in results.items() if not problem}

    def _test[Result](self, work: Callable[[rest.Client], Awaitable[Result]]) -> Result:
        """Each attempt has a new namespace, so a temporary failure need not turn the check off."""
        return api_session.run(self._state, work, repeatable=True)

    @contextlib.contextmanager
    def _reporting_what_is_untested(self, what: str) -> Iterator[None]:
        try:
            yield
        except api_session.ApiError as error:
            self._progress("", f"not testing {what} on {self._name}: {error.summary}")

    def findings(self) -> list[health_gate.Finding]:
        """Return what no longer works."""
        reports = self._read_reports() if self._reports_before else {}
        findings = list(health_gate.function_findings(self._reports_before, reports))
        return findings or self._controller_findings()

    def close(self) -> None:
        """Delete the test objects. If the API is unavailable, the next verification does that."""
        if self._units & _POD_PATH_UNITS:
            with contextlib.suppress(api_session.ApiError):
                api_session.run(self._state, machine_paths.delete_rollout_namespaces)

    def _read_reports(self, wait_seconds: float = 0.0) -> dict[str, service_health.Report]:
        """Check the machine, and an API server's path to it."""
        control_plane = [machine.name for machine in self._inventory.control_plane]
        names = [self._name] if self._name in control_plane else [self._name, control_plane[0]]
        request = functions.Request(
            probe=self._probe,
            token=self._token,
            skip=() if self._inventory.settings.metrics_server else ("aggregated-apis",),
            wait_seconds=wait_seconds,
            functions_only=True,
        )
        return service_health.read_service_reports(self._inventory, names, self._state, request)

    def _check_controllers(self) -> dict[str, str]:
        settings = self._inventory.settings
        results = self._test(lambda api: probes.check_controllers(api, settings, self._slowdown))
        skipped = settings.upgrade.skip_checks
        return {name: problem for name, problem in results.items() if functions.name_of(name) not in skipped}

    def _controller_findings(self) -> list[health_gate.Finding]:
        if not self._working_controllers:
            return []
        while self._awaits_handover:
            unit = self._awaits_handover.pop()
            if not leadership.hand_over(self._inventory, self._state, unit, self._name):
                self._progress("", f"not testing {unit} on {self._name}: it did not become the leader")
        log_hint = f"see: kubeforge logs -m {self._name} -u kube-controller-manager -u kube-scheduler"
        try:
            results = self._check_controllers()
        except api_session.ApiError as error:
            results = {min(self._working_controllers): error.summary}
        return [
            health_gate.Finding(
                f"after the change to {self._name}, {functions.describe_failure(name, problem)}",
                f"{log_hint}; {functions.hint(name)}",
            )
            for name, problem in results.items()
            if problem and name in self._working_controllers
        ]
