"""Helpers that build the bootstrap RBAC rules, roles and bindings.

Words of a rule are separated by blanks; the core group is written ``core``.
"""

from typing import Final

from control_plane.api.meta import Object

READ: Final = "get list watch"
READ_UPDATE: Final = "get list patch update watch"
WRITE: Final = "create delete deletecollection patch update"
READ_WRITE: Final = "create delete deletecollection get list patch update watch"
LABELS: Final = {"kubernetes.io/bootstrapping": "rbac-defaults"}
ANNOTATIONS: Final = {"rbac.authorization.kubernetes.io/autoupdate": "true"}
API_VERSION: Final = "rbac.authorization.k8s.io/v1"
API_GROUP: Final = "rbac.authorization.k8s.io"


def policy_rule(verbs: str, groups: str, resources: str, names: str = "") -> Object:
    result: Object = {
        "verbs": sorted(verbs.split()),
        "apiGroups": ["" if group == "core" else group for group in groups.split()],
        "resources": sorted(resources.split()),
    }
    if names:
        result["resourceNames"] = sorted(names.split())
    return result


def non_resource_rule(verbs: str, paths: str) -> Object:
    return {"verbs": sorted(verbs.split()), "nonResourceURLs": sorted(paths.split())}


#: Most roles can record Events.
EVENTS: Final = policy_rule("create patch update", "core events.k8s.io", "events")


def cluster_role(name: str, rules: tuple[Object, ...], aggregates_to: str = "") -> Object:
    """Builds a ClusterRole, optionally labeled for aggregation into ``aggregates_to``."""
    labels = dict(LABELS)
    if aggregates_to:
        labels[f"rbac.authorization.k8s.io/aggregate-to-{aggregates_to}"] = "true"
    metadata = {"name": name, "labels": labels, "annotations": dict(ANNOTATIONS)}
    return {"apiVersion": API_VERSION, "kind": "ClusterRole", "metadata": metadata, "rules": list(rules)}


def aggregated_role(name: str, aggregates_to: str = "") -> Object:
    """A role whose rules the aggregation controller fills in."""
    role = cluster_role(name, (), aggregates_to)
    del role["rules"]
    selector = {"matchLabels": {f"rbac.authorization.k8s.io/aggregate-to-{name}": "true"}}
    role["aggregationRule"] = {"clusterRoleSelectors": [selector]}
    return role


def role(namespace: str, name: str, rules: tuple[Object, ...]) -> Object:
    result = cluster_role(name, rules)
    result["kind"] = "Role"
    result["metadata"]["namespace"] = namespace
    return result


def user_subject(name: str) -> Object:
    return {"kind": "User", "apiGroup": API_GROUP, "name": name}


def group_subject(name: str) -> Object:
    return {"kind": "Group", "apiGroup": API_GROUP, "name": name}


def service_account_subject(name: str, namespace: str = "kube-system") -> Object:
    return {"kind": "ServiceAccount", "name": name, "namespace": namespace}


def cluster_role_binding(role_name: str, *subjects: Object) -> Object:
    result = {
        "apiVersion": API_VERSION,
        "kind": "ClusterRoleBinding",
        "metadata": {"name": role_name, "labels": dict(LABELS), "annotations": dict(ANNOTATIONS)},
        "roleRef": {"apiGroup": API_GROUP, "kind": "ClusterRole", "name": role_name},
    }
    return {**result, "subjects": list(subjects)} if subjects else result


def role_binding(namespace: str, role_name: str, *subjects: Object, name: str = "") -> Object:
    result = cluster_role_binding(role_name, *subjects)
    result["kind"] = "RoleBinding"
    result["metadata"].update(name=name or role_name, namespace=namespace)
    result["roleRef"]["kind"] = "Role"
    return result
