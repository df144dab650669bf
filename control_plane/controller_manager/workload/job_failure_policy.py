"""Matches a failed pod against its Job's ``podFailurePolicy``.

Source: k8s.io/kubernetes/pkg/controller/job/pod_failure_policy.go.
"""

import msgspec

from control_plane.api import v1
from control_plane.api.meta import metadata

# --- pod failure policy


class FailureAction(msgspec.Struct, frozen=True):
    """The pod failure policy's action for a failed pod. ``message`` is used for FailJob."""

    action: str = "Count"
    message: str = ""


def match_failure_policy(job: v1.Job, pod: v1.Pod) -> FailureAction:
    """Returns the action of the first pod failure policy rule that matches.

    Source: matchPodFailurePolicy.
    """
    policy = job["spec"].get("podFailurePolicy")
    name = f"{metadata(pod).get('namespace')}/{metadata(pod).get('name')}"
    for number, rule in enumerate((policy or {}).get("rules") or ()):
        action = str(rule.get("action"))
        codes, patterns = rule.get("onExitCodes"), rule.get("onPodConditions")
        if codes:
            match = _container_matching_exit_codes(pod, codes)
            if match is not None:
                container, code = match
                return FailureAction(
                    action,
                    f"Container {container} for pod {name} failed with exit code {code} matching {action} "
                    f"rule at index {number}",
                )
        elif patterns:
            for condition in (pod.get("status") or {}).get("conditions") or ():
                if any(
                    condition.get("type") == item.get("type")
                    and condition.get("status") == (item.get("status") or "True")
                    for item in patterns
                ):
                    return FailureAction(
                        action,
                        f"Pod {name} has condition {condition['type']} matching {action} rule at index "
                        f"{number}",
                    )
    return FailureAction()


def _container_matching_exit_codes(
    pod: v1.Pod, requirement: v1.PodFailurePolicyOnExitCodesRequirement
) -> tuple[str, int] | None:
    status = pod.get("status") or {}
    container_name = requirement.get("containerName")
    values = requirement.get("values") or ()
    for item in (*(status.get("containerStatuses") or ()), *(status.get("initContainerStatuses") or ())):
        terminated_state = (item.get("state") or {}).get("terminated")
        if (
            terminated_state is None
            or (container_name and container_name != item.get("name"))
            or not terminated_state.get("exitCode")
        ):
            continue
        code = int(terminated_state["exitCode"])
        if (code in values) == (requirement.get("operator") == "In"):
            return str(item.get("name")), code
    return None
