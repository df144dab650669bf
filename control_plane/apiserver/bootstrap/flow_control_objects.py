"""The mandatory and suggested priority levels and flow schemas, which ``flow_control`` maintains.

Source: k8s.io/apiserver/pkg/apis/flowcontrol/bootstrap/default.go.
"""

from typing import Any, Final

from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import flow_control

API_VERSION: Final = "flowcontrol.apiserver.k8s.io/v1"
AUTOUPDATE: Final = "apf.kubernetes.io/autoupdate-spec"
EXEMPT: Final = "exempt"
CATCH_ALL: Final = "catch-all"

_ALL_RESOURCES: Final[Object] = {
    "verbs": ["*"],
    "apiGroups": ["*"],
    "resources": ["*"],
    "clusterScope": True,
    "namespaces": ["*"],
}
_ALL_URLS: Final[Object] = {"verbs": ["*"], "nonResourceURLs": ["*"]}
_ELECTION_VERBS: Final = ("get", "create", "update")


def _flow_control_object(kind: str, name: str, spec: Object) -> Object:
    return {
        "apiVersion": API_VERSION,
        "kind": kind,
        "metadata": {"name": name, "annotations": {AUTOUPDATE: "true"}},
        "spec": spec,
    }


def _limited_priority_level(
    name: str, concurrency_shares: int, lendable_percent: int, queues: int = 0, hand_size: int = 0
) -> Object:
    response: Object = {"type": "Reject"}
    if queues:
        response = {
            "type": "Queue",
            "queuing": {"queues": queues, "handSize": hand_size, "queueLengthLimit": 50},
        }
    limited_config = {
        "nominalConcurrencyShares": concurrency_shares,
        "limitResponse": response,
        "lendablePercent": lendable_percent,
    }
    return _flow_control_object(
        "PriorityLevelConfiguration", name, {"type": "Limited", "limited": limited_config}
    )


def _flow_schema_subjects(
    groups: tuple[str, ...] = (), users: tuple[str, ...] = (), accounts: tuple[str, ...] = ()
) -> list[Object]:
    result: list[Object] = [{"kind": "Group", "group": {"name": name}} for name in groups]
    result += [{"kind": "User", "user": {"name": name}} for name in users]
    result += [
        {"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": name}}
        for name in accounts
    ]
    return result


def _resource_rule(verbs: tuple[str, ...], group: str, *resources: str, cluster: bool = False) -> Object:
    rule: Object = {"verbs": list(verbs), "apiGroups": [group], "resources": list(resources)}
    if cluster:
        rule["clusterScope"] = True
    rule["namespaces"] = ["*"]
    return rule


def _flow_schema(
    name: str,
    level: str,
    precedence: int,
    flows: str,
    subjects: list[Object],
    resource_rules: tuple[Object, ...] = (_ALL_RESOURCES,),
    url_rules: tuple[Object, ...] = (_ALL_URLS,),
) -> Object:
    rule: dict[str, Any] = {"subjects": subjects}
    if resource_rules:
        rule["resourceRules"] = list(resource_rules)
    if url_rules:
        rule["nonResourceRules"] = list(url_rules)
    spec: Object = {
        "priorityLevelConfiguration": {"name": level},
        "matchingPrecedence": precedence,
        "rules": [rule],
    }
    if flows:
        spec["distinguisherMethod"] = {"type": flows}
    return _flow_control_object("FlowSchema", name, spec)


_ALL_USER_GROUPS: Final = ("system:unauthenticated", "system:authenticated")
_MANAGER: Final = "system:kube-controller-manager"
_SCHEDULER: Final = "system:kube-scheduler"
_LEASES: Final = _resource_rule(_ELECTION_VERBS, "coordination.k8s.io", "leases")

MANDATORY_LEVELS: Final = (
    _flow_control_object(
        "PriorityLevelConfiguration",
        EXEMPT,
        {"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}},
    ),
    _flow_control_object(
        "PriorityLevelConfiguration", CATCH_ALL, flow_control.MANDATORY_PRIORITY_LEVELS[CATCH_ALL]
    ),
)
MANDATORY_SCHEMAS: Final = (
    _flow_control_object("FlowSchema", EXEMPT, flow_control.MANDATORY_FLOW_SCHEMAS[EXEMPT]),
    _flow_control_object("FlowSchema", CATCH_ALL, flow_control.MANDATORY_FLOW_SCHEMAS[CATCH_ALL]),
)
SUGGESTED_LEVELS: Final = (
    _limited_priority_level("system", 30, 33, 64, 6),
    _limited_priority_level("node-high", 40, 25, 64, 6),
    _limited_priority_level("leader-election", 10, 0, 16, 4),
    _limited_priority_level("workload-high", 40, 50, 128, 6),
    _limited_priority_level("workload-low", 100, 90, 128, 6),
    _limited_priority_level("global-default", 20, 50, 128, 6),
)
SUGGESTED_SCHEMAS: Final = (
    _flow_schema("system-nodes", "system", 500, "ByUser", _flow_schema_subjects(("system:nodes",))),
    _flow_schema(
        "system-node-high",
        "node-high",
        400,
        "ByUser",
        _flow_schema_subjects(("system:nodes",)),
        (
            _resource_rule(("*",), "", "nodes", "nodes/status", cluster=True),
            _resource_rule(("*",), "coordination.k8s.io", "leases"),
        ),
        (),
    ),
    _flow_schema(
        "probes",
        EXEMPT,
        2,
        "",
        _flow_schema_subjects(_ALL_USER_GROUPS),
        (),
        ({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]},),
    ),
    _flow_schema(
        "system-leader-election",
        "leader-election",
        100,
        "ByUser",
        _flow_schema_subjects(users=(_MANAGER, _SCHEDULER), accounts=("*",)),
        (_LEASES,),
        (),
    ),
    _flow_schema(
        "kube-controller-manager",
        "workload-high",
        800,
        "ByNamespace",
        _flow_schema_subjects(users=(_MANAGER,)),
    ),
    _flow_schema(
        "kube-scheduler", "workload-high", 800, "ByNamespace", _flow_schema_subjects(users=(_SCHEDULER,))
    ),
    _flow_schema(
        "kube-system-service-accounts",
        "workload-high",
        900,
        "ByNamespace",
        _flow_schema_subjects(accounts=("*",)),
    ),
    _flow_schema(
        "service-accounts", "workload-low", 9000, "ByUser", _flow_schema_subjects(("system:serviceaccounts",))
    ),
    _flow_schema("global-default", "global-default", 9900, "ByUser", _flow_schema_subjects(_ALL_USER_GROUPS)),
)
LEVELS: Final = (*MANDATORY_LEVELS, *SUGGESTED_LEVELS)
SCHEMAS: Final = (*MANDATORY_SCHEMAS, *SUGGESTED_SCHEMAS)
MANDATORY: Final = frozenset((EXEMPT, CATCH_ALL))
