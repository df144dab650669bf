"""Additional RBAC rules for the GenericWorkload feature gate.

Source: kubernetes/plugin/pkg/auth/authorizer/rbac/bootstrappolicy (policy.go, controller_policy.go).
"""

from typing import Final

from control_plane.apiserver.authorization.bootstrap_policy.tables import (
    READ,
    WRITE,
    cluster_role,
    cluster_role_binding,
    policy_rule,
    service_account_subject,
)

_GROUP: Final = "scheduling.k8s.io"
_PROTECTION: Final = "podgroup-protection-controller"

ROLES: Final = (
    cluster_role(
        "system:kube-scheduler",
        (policy_rule(READ, _GROUP, "podgroups"), policy_rule("patch update", _GROUP, "podgroups/status")),
    ),
    cluster_role(
        "system:aggregate-to-view",
        (policy_rule(READ, _GROUP, "podgroups podgroups/status workloads"),),
        "view",
    ),
    cluster_role("system:aggregate-to-edit", (policy_rule(WRITE, _GROUP, "podgroups workloads"),), "edit"),
    cluster_role(
        f"system:controller:{_PROTECTION}",
        (policy_rule("get list update watch", _GROUP, "podgroups"), policy_rule(READ, "core", "pods")),
    ),
)
ROLE_BINDINGS: Final = (
    cluster_role_binding(f"system:controller:{_PROTECTION}", service_account_subject(_PROTECTION)),
)
