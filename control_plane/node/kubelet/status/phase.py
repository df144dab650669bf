"""Computes a pod's phase from the statuses of its containers.

Source: kubernetes pkg/kubelet/kubelet_pods.go (getPhase).
"""

from __future__ import annotations

from collections.abc import Mapping

from control_plane.api import v1
from control_plane.node.kubelet import pod_util, restart_rules
from control_plane.node.kubelet.status.facts import Input


def pod_phase(given: Input, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]) -> str:
    pod, old_phase = given.pod, given.old.get("phase")
    if old_phase in ("Succeeded", "Failed"):
        return str(old_phase)
    if given.failure is not None:
        return "Failed"
    policies = {container["name"]: container for container in pod_util.all_containers(pod)}
    for status in inits:
        container = policies[status["name"]]
        if pod_util.is_sidecar(container):
            if not _any_started(containers) and not status["started"] and not given.terminal:
                return "Pending"
            continue
        ended = status["state"].get("terminated")
        if ended is None:
            return "Pending" if not given.terminal else "Failed"
        if ended["exitCode"] != 0:
            again = restart_rules.restarts_after(pod, container, ended["exitCode"])
            return "Pending" if again and not given.terminal else "Failed"
    return _main_phase(given, containers, policies)


def _any_started(containers: list[v1.ContainerStatus]) -> bool:
    return any(status.get("containerID") for status in containers)


def _main_phase(given: Input, containers: list[v1.ContainerStatus], specs: Mapping[str, v1.Container]) -> str:
    running = waiting = failed = succeeded = again = 0
    for status in containers:
        state, last = status["state"], status["lastState"]
        if "running" in state:
            running += 1
        elif "terminated" in state:
            code = state["terminated"]["exitCode"]
            failed, succeeded = (failed + 1, succeeded) if code else (failed, succeeded + 1)
            again += restart_rules.restarts_after(given.pod, specs[status["name"]], code)
        elif "terminated" in last:
            code = last["terminated"]["exitCode"]
            failed, succeeded = (failed + 1, succeeded) if code else (failed, succeeded + 1)
            again += 1
        else:
            waiting += 1
    if given.terminal:
        return "Failed" if failed or waiting or running else "Succeeded"
    if waiting:
        return "Pending"
    if running or again:
        return "Running"
    return "Failed" if failed else "Succeeded"
