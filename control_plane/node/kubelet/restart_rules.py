"""Decides whether an exited container is restarted, from restart policies and restart rules.

Source: kubernetes pkg/api/v1/pod/util.go.
"""

from control_plane.api import v1
from control_plane.node.kubelet.pod_util import containers, init_containers, spec_of


def restart_policy(pod: v1.Pod) -> str:
    return spec_of(pod).get("restartPolicy") or "Always"


def container_restart_policy(pod: v1.Pod, container: v1.Container) -> str:
    return container.get("restartPolicy") or restart_policy(pod)


def init_exit_code(exit_code: int, reason: str) -> int:
    """Returns an init container's effective exit code. It has failed if any process ran out of memory."""
    return 137 if exit_code == 0 and reason == "OOMKilled" else exit_code


def restart_action(container: v1.Container, exit_code: int) -> str | None:
    """Returns the action of the first restart rule that matches the exit code, or None."""
    for rule in container.get("restartPolicyRules") or ():
        codes = rule.get("exitCodes") or {}
        in_values = exit_code in (codes.get("values") or ())
        if in_values == (codes.get("operator") == "In"):
            return str(rule.get("action"))
    return None


def can_restart_all_containers(pod: v1.Pod) -> bool:
    return any(
        rule.get("action") == "RestartAllContainers"
        for container in (*init_containers(pod), *containers(pod))
        for rule in container.get("restartPolicyRules") or ()
    )


def should_restart(pod: v1.Pod, container: v1.Container, exit_code: int) -> bool:
    """Whether a container restarts after ``exit_code``, by its rules, its policy, then the pod's policy."""
    if restart_action(container, exit_code) is not None:
        return True
    policy = container_restart_policy(pod, container)
    if policy == "Never":
        return False
    return policy != "OnFailure" or exit_code != 0
