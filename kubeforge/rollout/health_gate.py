"""Decides whether a rollout may continue after a wave. No I/O."""

from collections.abc import Collection, Iterator, Mapping

import msgspec

from kubeforge.health import functions, service_health

MAX_CRASHES = 2
"""One exit can be chance, such as a lost Lease."""
STABLE_SECONDS = 30.0
"""Seconds that a service has to stay up after that many exits."""
_LASTING_PROBLEMS = ("rejected with 401", "selects none of", "is turned off")
"""Failures that follow from the configuration alone, so that waiting would only prolong the outage."""


class Health(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's health according to its API.

    `silent` says why the API did not respond, `not_ready` has the reason for each unready node, and
    `heartbeats` has each kubelet's last status report. `pressure` has each node's pressure conditions.
    For the nodes of a wave, `running` has the UIDs of the pods that run and are not threatened by pressure,
    and `stopped` describes by UID the pods that their kubelets have evicted or rejected.
    """

    silent: str = ""
    not_ready: Mapping[str, str] = {}
    heartbeats: Mapping[str, str] = {}
    pressure: Mapping[str, Collection[str]] = {}
    running: frozenset[str] = frozenset()
    stopped: Mapping[str, str] = {}


class Finding(msgspec.Struct, frozen=True):
    """A reason to stop a rollout. Waiting does not help if it `is_final`."""

    message: str
    hint: str
    is_final: bool = False


def rollout_stop_reason(
    touched: Collection[str], before: Health, now: Health, stale: Mapping[str, str] | None = None
) -> str:
    """Return why the rollout must stop after changing `touched`, or an empty string.

    Problems from before the rollout are ignored, because it may be their fix. `stale` has the kubelets' last
    heartbeats before their restart.
    """
    if now.silent:
        return "" if before.silent else f"the API has become unavailable: {now.silent}"
    stale_nodes = [name for name, heartbeat in (stale or {}).items() if now.heartbeats.get(name) == heartbeat]
    reasons = {
        **dict.fromkeys(stale_nodes, "its kubelet has not reported since the restart"),
        **now.not_ready,
    }
    unhealthy_nodes = [name for name in reasons if name in touched and name not in before.not_ready]
    return "; ".join(f"{name} is not Ready: {reasons[name]}" for name in sorted(unhealthy_nodes))


def node_findings(touched: Collection[str], before: Health, now: Health) -> Iterator[Finding]:
    """Yield the harm that a wave has done to its nodes. Each further second can cost more pods."""
    if before.silent:
        return
    for name in touched:
        if new_conditions := [
            condition
            for condition in now.pressure.get(name, ())
            if condition not in before.pressure.get(name, ())
        ]:
            message = (
                f"{name} now has {' and '.join(new_conditions)}, so its kubelet evicts pods; "
                "check the eviction thresholds and reserved resources"
            )
            yield Finding(message, f"see: kubectl describe node {name}", is_final=True)
    if stopped_pods := sorted(text for uid, text in now.stopped.items() if uid in before.running):
        suffix = f" ({len(stopped_pods) - 1} more pods were stopped)" if stopped_pods[1:] else ""
        yield Finding(
            stopped_pods[0] + suffix,
            "see: kubectl get pods -A --field-selector status.phase=Failed",
            is_final=True,
        )


def function_findings(
    before: Mapping[str, service_health.Report], now: Mapping[str, service_health.Report]
) -> Iterator[Finding]:
    """Yield what worked for users before a wave and no longer does, once for each function of a service."""
    for machine, report in now.items():
        if report.error and not before[machine].error:
            yield Finding(f"the services of {machine} cannot be checked: {report.error}", "check the machine")
        for unit, service in report.services.items():
            previous_results = before[machine].services.get(unit, service_health.Service()).functions
            problems = {
                functions.name_of(name): problem
                for name, problem in reversed(service.functions.items())
                if problem and previous_results.get(name) == ""
            }
            for name, problem in reversed(problems.items()):
                yield Finding(
                    service_health.describe_failure(
                        machine,
                        unit,
                        service_health.Service(problem=functions.describe_failure(name, problem)),
                    ),
                    f"see: {service_health.log_command(machine, unit)}; {functions.hint(name)}",
                    is_final=any(text in problem for text in _LASTING_PROBLEMS),
                )


def service_findings(
    before: Mapping[str, service_health.Report],
    now: Mapping[str, service_health.Report],
    known_problems: Collection[tuple[str, str]] = (),
) -> Iterator[Finding]:
    """Yield the services that worked before a wave and no longer do, by machine.

    A new service is left out, because it may depend on a later stage. So are `known_problems`, the
    (unit, problem) pairs that other machines had before their change.
    """
    for machine, report in now.items():
        if report.error and not before[machine].error:
            yield Finding(f"the services of {machine} cannot be checked: {report.error}", "check the machine")
        for unit, service in report.services.items():
            previous_report = before[machine].services.get(unit)
            if (
                previous_report is None
                or previous_report.problem
                or (unit, service.problem) in known_problems
            ):
                continue
            # A deliberate restart resets systemd's counter.
            crash_count = service.restarts - (
                previous_report.restarts if service.restarts >= previous_report.restarts else 0
            )
            log = f"\nits last log line: {service.log}" if service.log else ""
            hint = f"see: {service_health.log_command(machine, unit)}"
            if service.problem:
                yield Finding(service_health.describe_failure(machine, unit, service) + log, hint)
            elif crash_count >= MAX_CRASHES and service.uptime < STABLE_SECONDS:
                yield Finding(f"{unit} on {machine} has exited {crash_count} times", hint)
