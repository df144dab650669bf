"""The default Roles and RoleBindings in the system namespaces.

Source: kubernetes/plugin/pkg/auth/authorizer/rbac/bootstrappolicy/namespace_policy.go.
"""

from typing import Final

from control_plane.api.meta import Object
from control_plane.apiserver.authorization.bootstrap_policy.tables import (
    EVENTS,
    READ,
    policy_rule,
    role,
    role_binding,
    service_account_subject,
    user_subject,
)

_SYSTEM: Final = "kube-system"
_PUBLIC: Final = "kube-public"
_CONTROLLER: Final = "system:controller:"
_KCM: Final = "kube-controller-manager"


_LEADER_LOCKING: Final = (
    policy_rule("create get list update watch", "coordination.k8s.io", "leases"),
    policy_rule("create get list update watch", "coordination.k8s.io", "leasecandidates"),
)


ROLES: Final[tuple[Object, ...]] = (
    role(
        _SYSTEM,
        "extension-apiserver-authentication-reader",
        (policy_rule(READ, "core", "configmaps", "extension-apiserver-authentication"),),
    ),
    role(_SYSTEM, f"{_CONTROLLER}bootstrap-signer", (policy_rule(READ, "core", "secrets"),)),
    # KubeForge's CSR approver must be able to tell whether the installer has recorded the machines.
    role(
        _SYSTEM,
        f"{_CONTROLLER}certificate-controller",
        (policy_rule("get", "core", "configmaps", "kubeforge-machines"),),
    ),
    role(
        _SYSTEM, f"{_CONTROLLER}cloud-provider", (policy_rule("create get list watch", "core", "configmaps"),)
    ),
    role(
        _SYSTEM,
        f"{_CONTROLLER}token-cleaner",
        (policy_rule("delete get list watch", "core", "secrets"), EVENTS),
    ),
    role(_SYSTEM, f"system::leader-locking-{_KCM}", _LEADER_LOCKING),
    role(_SYSTEM, "system::leader-locking-kube-scheduler", _LEADER_LOCKING),
    role(
        _PUBLIC,
        f"{_CONTROLLER}bootstrap-signer",
        (
            policy_rule(READ, "core", "configmaps"),
            policy_rule("update", "core", "configmaps", "cluster-info"),
            EVENTS,
        ),
    ),
)

ROLE_BINDINGS: Final[tuple[Object, ...]] = (
    role_binding(
        _SYSTEM,
        "extension-apiserver-authentication-reader",
        user_subject("system:kube-controller-manager"),
        user_subject("system:kube-scheduler"),
        name="system::extension-apiserver-authentication-reader",
    ),
    role_binding(
        _SYSTEM,
        f"system::leader-locking-{_KCM}",
        user_subject(f"system:{_KCM}"),
        service_account_subject(_KCM),
        service_account_subject("leader-election-controller"),
    ),
    role_binding(
        _SYSTEM,
        "system::leader-locking-kube-scheduler",
        user_subject("system:kube-scheduler"),
        service_account_subject("kube-scheduler"),
    ),
    *(
        role_binding(_SYSTEM, f"{_CONTROLLER}{name}", service_account_subject(name))
        for name in ("bootstrap-signer", "certificate-controller", "cloud-provider", "token-cleaner")
    ),
    role_binding(_PUBLIC, f"{_CONTROLLER}bootstrap-signer", service_account_subject("bootstrap-signer")),
)
