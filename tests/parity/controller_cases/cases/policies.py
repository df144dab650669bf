"""Aggregated ClusterRoles, the status of admission policies, and the cleanup of unused credentials.

Our API server aggregates ClusterRoles too, so each side uses its own server.
"""

import copy

from tests.parity.controller_cases.case import field
from tests.parity.controller_cases.suite import Suite

_LAST_USED, _INVALID_SINCE = (
    "kubernetes.io/legacy-token-last-used",
    "kubernetes.io/legacy-token-invalid-since",
)
_TOKENS = {
    "unused": {},
    "used-long-ago": {_LAST_USED: "2020-01-01"},
    "used": {_LAST_USED: "2100-01-01"},
    "unreadable-date": {_LAST_USED: "2020-1-1"},
    "invalid": {_INVALID_SINCE: "2020-01-01"},
    "newly-invalid": {_INVALID_SINCE: "2100-01-01"},
    "mounted": {},
    "manual": {},
}


def _in_system_namespace(case):
    system = copy.copy(case)
    system.namespace = "kube-system"
    return system


async def _create_legacy_tokens(case):
    """The cleaner runs when it starts, and then once a day."""
    system, tracking = _in_system_namespace(case), "kube-apiserver-legacy-service-account-token-tracking"
    await system.wait_for("ConfigMap", tracking)
    await system.patch("ConfigMap", tracking, data={"since": "2020-01-01"})
    await system.create(
        "ServiceAccount", "old", secrets=[{"name": name} for name in _TOKENS if name != "manual"]
    )
    await system.create_pod("pod", volumes=[{"name": "token", "secret": {"secretName": "mounted"}}])
    for name, labels in _TOKENS.items():
        metadata = {"labels": labels, "annotations": {"kubernetes.io/service-account.name": "old"}}
        await system.create("Secret", name, metadata, type="kubernetes.io/service-account-token")


SUITE = Suite(
    "clusterrole-aggregation,validatingadmissionpolicy-status-controller,legacy-service-account-token-cleaner",
    flags={"legacy-service-account-token-clean-up-period": "1ms"},
    upstream_server_flags={},
    setup=_create_legacy_tokens,
)


@SUITE.case
async def unused_legacy_tokens_are_invalidated_and_later_deleted(case):
    system = _in_system_namespace(case)
    await system.wait_for_deletion("Secret", "invalid")

    async def invalid_tokens():
        labels = {name: await system.get("Secret", name, "metadata.labels") or {} for name in _TOKENS}
        return [name for name in _TOKENS if _INVALID_SINCE in labels[name]]

    async def is_finished():
        return len(await invalid_tokens()) >= 3

    await case.wait_until(is_finished, "the cleaner")
    await case.settle()
    case.note("invalid", await invalid_tokens())


def _rule(resource):
    return {"apiGroups": [""], "resources": [resource], "verbs": ["get"]}


@SUITE.table({"without-rules": None, "with-rules": [_rule("manual")]})
async def aggregated_role_follows_the_selected_roles(case, rules):
    async def note_resources(name, count):
        async def has_count():
            return len(await case.get("ClusterRole", case.scoped("all"), "rules") or ()) == count

        await case.wait_until(has_count, name)
        role = await case.get("ClusterRole", case.scoped("all"))
        case.note(name, [rule["resources"] for rule in role.get("rules") or ()])

    selectors = [{"matchLabels": {case.namespace: value}} for value in ("first", "second")]
    labels = {"labels": {case.namespace: "first"}}
    aggregation = {"clusterRoleSelectors": selectors}
    await case.create("ClusterRole", case.scoped("all"), labels, aggregationRule=aggregation, rules=rules)
    await case.settle()
    await note_resources("nothing selected", len(rules or ()))
    for name, value, resources in (("a", "second", "xy"), ("b", "first", "yz")):
        metadata = {"labels": {case.namespace: value}}
        await case.create("ClusterRole", case.scoped(name), metadata, rules=list(map(_rule, resources)))
    await note_resources("selected", 3)
    for name in "ab":
        await case.delete("ClusterRole", case.scoped(name))
    await note_resources("deleted", 0)


@SUITE.table(
    {
        "valid": "object.spec.replicas > 0",
        "unknown-field": "object.spec.replica > 0",
        "type": "object.spec.replicas > '0'",
    }
)
async def admission_policy_is_type_checked(case, expression):
    rule = {
        "apiGroups": ["apps"],
        "apiVersions": ["v1"],
        "operations": ["CREATE"],
        "resources": ["deployments"],
    }
    spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]}
    await case.create("ValidatingAdmissionPolicy", case.namespace, spec=spec)
    policy = await case.wait_for("ValidatingAdmissionPolicy", case.namespace, "status.observedGeneration")
    case.note("warnings", field(policy, "status.typeChecking.expressionWarnings"))
