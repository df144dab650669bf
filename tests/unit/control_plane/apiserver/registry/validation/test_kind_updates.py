"""Updates of every stored kind: immutable fields, invalid statuses and reported mistakes."""

import copy
from typing import Any

import pytest

from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings

_SPEC = "spec: Invalid value: "
_IMMUTABLE = "field is immutable"

#: Kind, changes of the good object on update, what is said.
FIXED: list[tuple[str, dict[str, Any], list[str]]] = [
    (
        "apiservices.apiregistration.k8s.io",
        {"spec.version": "v2", "metadata.generateName": "v"},
        [
            'metadata.generateName: Invalid value: "v": must be `spec.version+"."+spec.group`: "v2.',
            'metadata.name: Invalid value: "v1.example.com": must be `spec.version+"."+spec.group`: "v2.',
        ],
    ),
    ("secrets", {"type": "x"}, [f'type: Invalid value: "x": {_IMMUTABLE}']),
    ("nodes", {"spec.externalID": "x"}, ["spec.externalID: Forbidden: may not be updated"]),
    ("persistentvolumes", {"spec.hostPath.path": "/e"}, ["spec.persistentvolumesource: Forbidden: spec."]),
    (
        "persistentvolumeclaims",
        {"spec.accessModes": ["ReadOnlyMany"]},
        ["spec: Forbidden: spec is immutable"],
    ),
    (
        "deployments.apps",
        {"spec.selector": {"matchLabels": {"a": "c"}}},
        [
            'spec.template.metadata.labels: Invalid value: {"a":"b"}: `selector` does not match',
            f'spec.selector: Invalid value: {{"matchLabels":{{"a":"c"}}}}: {_IMMUTABLE}',
        ],
    ),
    (
        "statefulsets.apps",
        {"spec.serviceName": "t"},
        [f'spec.serviceName: Invalid value: "t": {_IMMUTABLE}'],
    ),
    (
        "daemonsets.apps",
        {"spec.selector": {"matchExpressions": [{"operator": "Odd", "key": "a"}]}},
        [
            'spec.selector: Invalid value: {"matchExpressions":[{"key":"a","operator":"Odd"}]}: field is',
            'spec.selector.matchExpressions[0].operator: Invalid value: "Odd": not a valid selector operator',
        ],
    ),
    ("controllerrevisions.apps", {"data": {"x": 1}}, [f'data: Invalid value: {{"x":1}}: {_IMMUTABLE}']),
    ("jobs.batch", {"spec.completions": 2}, [f"spec.completions: Invalid value: 2: {_IMMUTABLE}"]),
    ("jobs.batch", {"spec.managedBy": "a.b/c"}, [f'spec.managedBy: Invalid value: "a.b/c": {_IMMUTABLE}']),
    (
        "ingressclasses.networking.k8s.io",
        {"spec.controller": "a.b/c"},
        [f'spec.controller: Invalid value: "a.b/c": {_IMMUTABLE}'],
    ),
    (
        "ipaddresses.networking.k8s.io",
        {"spec.parentRef.name": ""},
        ["spec.parentRef.name: Required value", f"spec.parentRef: Invalid value: null: {_IMMUTABLE}"],
    ),
    (
        "servicecidrs.networking.k8s.io",
        {"spec.cidrs": ["10.1.0.0/24"]},
        [f'spec.cidrs[0]: Invalid value: "10.1.0.0/24": {_IMMUTABLE}'],
    ),
    ("rolebindings.rbac.authorization.k8s.io", {"roleRef.name": "t"}, ["roleRef: Invalid value"]),
    (
        "csidrivers.storage.k8s.io",
        {"spec.attachRequired": False},
        [f"spec.attachedRequired: Invalid value: false: {_IMMUTABLE}"],
    ),
    (
        "csinodes.storage.k8s.io",
        {"spec.drivers[0].nodeID": "m"},
        ['spec.drivers: Invalid value: {"Name":"d.example.com","NodeID":"m"'],
    ),
    (
        "csistoragecapacities.storage.k8s.io",
        {"storageClassName": "slow"},
        [f'storageClassName: Invalid value: "slow": {_IMMUTABLE}'],
    ),
    (
        "storageclasses.storage.k8s.io",
        {"provisioner": "a.b/c"},
        [f"provisioner: Invalid value: null: {_IMMUTABLE}"],
    ),
    (
        "storageclasses.storage.k8s.io",
        {"provisioner": "", "allowedTopologies": [{"matchLabelExpressions": [{"key": "zone"}]}]},
        [
            "allowedTopologies[0].matchLabelExpressions[0].values: Required value",
            "provisioner: Required value",
            f"provisioner: Invalid value: null: {_IMMUTABLE}",
        ],
    ),
    ("volumeattachments.storage.k8s.io", {"spec.nodeName": "m"}, [_SPEC]),
    (
        "volumeattachments.storage.k8s.io",
        {"spec.attacher": "-"},
        [
            'spec.attacher: Invalid value: "-": a lowercase RFC 1123 subdomain must consist of lower case '
            "alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character "
            "(e.g. 'example.com', regex used for validation is "
            "'[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')",
            _SPEC,
        ],
    ),
    (
        "volumeattributesclasses.storage.k8s.io",
        {"driverName": "e.example.com"},
        ["driverName: Forbidden: updates to driverName are forbidden."],
    ),
    (
        "priorityclasses.scheduling.k8s.io",
        {"value": 2},
        ["value: Forbidden: may not be changed in an update."],
    ),
    ("runtimeclasses.node.k8s.io", {"handler": "kata"}, [f"handler: Invalid value: null: {_IMMUTABLE}"]),
    (
        "endpointslices.discovery.k8s.io",
        {"addressType": "FQDN", "endpoints": []},
        [f"addressType: Invalid value: null: {_IMMUTABLE}"],
    ),
    ("resourceclaims.resource.k8s.io", {"spec.devices.requests[0].name": "q"}, [_SPEC]),
    ("resourceclaimtemplates.resource.k8s.io", {"spec.metadata": {"labels": {"a": "b"}}}, [_SPEC]),
    (
        "resourceslices.resource.k8s.io",
        {"spec.driver": "e.example.com"},
        [f'spec.driver: Invalid value: "e.example.com": {_IMMUTABLE}'],
    ),
    ("storageversionmigrations.storagemigration.k8s.io", {"spec.resource.group": "g"}, [_SPEC]),
    ("podcertificaterequests.certificates.k8s.io", {"spec.nodeName": "m"}, [_SPEC]),
]


@pytest.mark.parametrize(
    ("name", "changes", "wanted"), [pytest.param(*row, id=f"{row[0]}-{min(row[1])}") for row in FIXED]
)
def test_immutable_fields_cannot_be_updated(name: str, changes: dict[str, Any], wanted: list[str]) -> None:
    messages = error_strings(
        strategy_of(name).validate_update(valid_object(name, changes), valid_object(name))
    )
    assert [text[: len(start)] for text, start in zip(messages, wanted, strict=True)] == wanted


def test_pv_node_affinity_with_empty_key_fails_only_key_validation() -> None:
    """Upstream treats a missing key as the current name of a label that was never renamed."""
    term = {"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a"]}]}
    old = valid_object(
        "persistentvolumes", {"spec.nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}
    )
    field_path = "spec.nodeAffinity.required.nodeSelectorTerms[0].matchExpressions[0]"
    new = copy.deepcopy(old)
    del new["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0]["key"]
    messages = error_strings(strategy_of("persistentvolumes").validate_update(new, old))
    assert [text.partition(": ")[0] for text in messages] == [f"{field_path}.key"] * 2


def test_pv_node_affinity_is_immutable() -> None:
    def pv_in_zone(zone: str) -> dict[str, Any]:
        term = {"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]}
        return valid_object(
            "persistentvolumes", {"spec.nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}
        )

    assert error_strings(
        strategy_of("persistentvolumes").validate_update(pv_in_zone("b"), pv_in_zone("a"))
    ) == [
        'nodeAffinity: Invalid value: {"Required":{"NodeSelectorTerms":[{"MatchExpressions":[{"Key":"zone",'
        '"Operator":"In","Values":["b"]}],"MatchFields":null}]}}: field is immutable, except for updating '
        "from beta label to GA"
    ]


#: Kind, old status, new status, what is said.
STATUS: list[tuple[str, dict[str, Any], dict[str, Any], list[str]]] = [
    (
        "flowschemas.flowcontrol.apiserver.k8s.io",
        {},
        {"status": {"conditions": [{}]}},
        ["status.conditions[0].type: Required value"],
    ),
    (
        "validatingadmissionpolicies.admissionregistration.k8s.io",
        {},
        {"status": {"conditions": [{"type": "a", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}},
        ["status.conditions[0].status: Required value", "status.conditions[0].reason: Required value"],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {},
        {"status": {"devices": [{"driver": "d.example.com", "pool": "p"}]}},
        [
            'status.devices[0].device: Invalid value: "": a lowercase RFC 1123 label',
            'status.devices[0]: Invalid value: {"Driver":"d.example.com","Pool":"p","Device":"",',
        ],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {},
        {
            "status": {
                "allocation": {
                    "devices": {
                        "results": [
                            {"request": "q", "driver": "d", "pool": "P", "device": "e", "shareID": "x"},
                        ],
                        "config": [{"source": "x", "opaque": {"driver": "d", "parameters": {}}}],
                    }
                }
            }
        },
        [
            'status.allocation.devices.results[0].request: Invalid value: "q": must be the name of a request',
            'status.allocation.devices.results[0].pool: Invalid value: "P": segment 0: a lowercase RFC 1123',
            'status.allocation.devices.results[0].shareID: Invalid value: "x": must be a lowercase UUID',
            'status.allocation.devices.config[0].source: Unsupported value: "x": supported values: ',
        ],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {},
        {"status": {"devices": [{"driver": "d", "pool": "p", "device": "e", "networkData": {"ips": ["1"]}}]}},
        [
            "status.devices[0]: Invalid value: ",
            'status.devices[0].networkData.ips[0]: Invalid value: "1": must be a valid address in CIDR form',
        ],
    ),
    (
        "deployments.apps",
        {},
        {"status": {"replicas": 1, "readyReplicas": 2}},
        ["status.readyReplicas: Invalid value: 2: cannot be greater than status.replicas"],
    ),
    (
        "deployments.apps",
        {"status": {"collisionCount": 2}},
        {"status": {"collisionCount": 1}},
        ["status.collisionCount: Invalid value: 1: cannot be decremented"],
    ),
    (
        "replicasets.apps",
        {},
        {"status": {"replicas": 2, "availableReplicas": 1}},
        ["status.availableReplicas: Invalid value: 1: cannot be greater than readyReplicas"],
    ),
    (
        "replicasets.apps",
        {},
        {"status": {"replicas": 2, "readyReplicas": -1}},
        [
            "status.readyReplicas: Invalid value: -1: must be greater than or equal to 0",
            "status.availableReplicas: Invalid value: 0: cannot be greater than readyReplicas",
        ],
    ),
    (
        "statefulsets.apps",
        {},
        {"status": {"currentReplicas": -1}},
        ["status.currentReplicas: Invalid value: -1: must be greater than or equal to 0"],
    ),
    (
        "daemonsets.apps",
        {},
        {"status": {"numberReady": -1}},
        ["status.numberReady: Invalid value: -1: must be greater than or equal to 0"],
    ),
    (
        "pods",
        {},
        {"metadata.finalizers": ["mine"]},
        ['metadata.finalizers[0]: Invalid value: "mine": name is neither a standard finalizer name'],
    ),
    (
        "jobs.batch",
        {},
        {"status": {"active": -1}},
        ["status.active: Invalid value: -1: must be greater than or equal to 0"],
    ),
    (
        "jobs.batch",
        {},
        {"status": {"completionTime": "2026-01-01T00:00:00Z"}},
        ["status.completionTime: Invalid value: "],
    ),
    (
        "jobs.batch",
        {"status": {"conditions": [{"type": "Failed", "status": "True"}]}},
        {"status": {}},
        ["status.conditions: Invalid value: cannot disable the terminal Failed=True condition"],
    ),
    (
        "services",
        {},
        {"status": {"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}]}}},
        ["status.loadBalancer.ingress: Forbidden: may only be used when `spec.type` is 'LoadBalancer'"],
    ),
    (
        "services",
        {"spec.type": "LoadBalancer"},
        {
            "spec.type": "LoadBalancer",
            "status": {
                "loadBalancer": {"ingress": [{"ip": "1.2.3.4"}, {"ipMode": "VIP", "hostname": "::1"}]}
            },
        },
        [
            "status.loadBalancer.ingress[1].ipMode: Forbidden: may not be specified when `ip` is not set",
            'status.loadBalancer.ingress[1].hostname: Invalid value: "::1": a lowercase RFC 1123 subdomain',
            'status.loadBalancer.ingress[1].hostname: Invalid value: "::1": must be a DNS name, not an IP',
        ],
    ),
    (
        "namespaces",
        {},
        {"status": {"phase": "Terminating"}},
        [
            "status.Phase: Invalid value: \"Terminating\": may only be 'Active' if `deletionTimestamp` is "
            "empty"
        ],
    ),
    (
        "persistentvolumeclaims",
        {},
        {"status": {"allocatedResourceStatuses": {"storage": "Odd"}}},
        ['status.allocatedResourceStatuses: Unsupported value: "storage": supported values: "Control'],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {},
        {"status": {"reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]}},
        ["status.reservedFor: Forbidden: may not be specified when `allocated` is not set"],
    ),
    (
        "podcertificaterequests.certificates.k8s.io",
        {},
        {"status": {"conditions": [{"type": "Issued", "status": "True", "reason": "R"}]}},
        ["status.conditions[0].lastTransitionTime: Required value: must be set"],
    ),
]


@pytest.mark.parametrize(
    ("name", "before", "after", "wanted"),
    [pytest.param(*row, id=f"{row[0]}-{i}") for i, row in enumerate(STATUS)],
)
def test_invalid_status_update_is_rejected(
    name: str, before: dict[str, Any], after: dict[str, Any], wanted: list[str]
) -> None:
    messages = error_strings(
        strategy_of(name).validate_status(valid_object(name, after), valid_object(name, before))
    )
    assert [text[: len(start)] for text, start in zip(messages, wanted, strict=True)] == wanted


#: Kind, changes, warnings of a create.
WARNED: list[tuple[str, dict[str, Any], list[str]]] = [
    (
        "services",
        {"spec.externalIPs": ["1.2.3.4"], "spec.sessionAffinity": "ClientIP"},
        [
            "spec.externalIPs is ignored for headless services",
            "spec.SessionAffinity is ignored for headless services",
        ],
    ),
    (
        "services",
        {"spec.clusterIP": "10.96.0.9", "spec.clusterIPs": ["10.96.0.9"], "spec.externalName": "x"},
        ['spec.externalName is ignored when spec.type is not "ExternalName"'],
    ),
    (
        "services",
        {"spec.trafficDistribution": "PreferClose"},
        ['spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone"'],
    ),
    (
        "deployments.apps",
        {"metadata.name": "a.b", "spec.template.spec.nodeSelector": {"beta.kubernetes.io/arch": "arm"}},
        [
            "metadata.name: this is used in Pod names and hostnames, which can result in surprising "
            "behavior; "
            "a DNS "
            "label is recommended: [must not contain dots]",
            "spec.template.spec.nodeSelector[beta.kubernetes.io/arch]: deprecated since v1.14; use "
            '"kubernetes.io/arch" instead',
        ],
    ),
    (
        "statefulsets.apps",
        {"spec.revisionHistoryLimit": -1},
        [
            "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is "
            "recommended"
        ],
    ),
    (
        "cronjobs.batch",
        {"spec.schedule": "TZ=UTC * * * * *"},
        [
            "cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see "
            "https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
        ],
    ),
    (
        "ingresses.networking.k8s.io",
        {"metadata.annotations": {"kubernetes.io/ingress.class": "x"}},
        [
            "annotation \"kubernetes.io/ingress.class\" is deprecated, please use 'spec.ingressClassName' "
            "instead"
        ],
    ),
    (
        "networkpolicies.networking.k8s.io",
        {"spec.egress": [{"to": [{"ipBlock": {"cidr": "10.0.0.1/8"}}]}]},
        [
            'spec.egress[0].to[0].ipBlock.cidr: CIDR value "10.0.0.1/8" is ambiguous in this context '
            "(should be "
            '"10.0.0.0/8" or "10.0.0.1/32"?)'
        ],
    ),
    (
        "persistentvolumes",
        {"spec.persistentVolumeReclaimPolicy": "Recycle"},
        [
            "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the "
            "recommended "
            "approach is to use dynamic provisioning."
        ],
    ),
    (
        "persistentvolumeclaims",
        {"spec.resources.requests": {"storage": "1500m"}},
        ['spec.resources.requests[storage]: fractional byte value "1500m" is invalid, must be an integer'],
    ),
    (
        "endpointslices.discovery.k8s.io",
        {"addressType": "FQDN", "endpoints": []},
        ["spec.addressType: FQDN endpoints are deprecated"],
    ),
    (
        "serviceaccounts",
        {"metadata.annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}},
        [
            "metadata.annotations[kubernetes.io/enforce-mountable-secrets]: deprecated in v1.32+; prefer "
            "separate "
            "namespaces to isolate access to mounted secrets"
        ],
    ),
    (
        "runtimeclasses.node.k8s.io",
        {"scheduling": {"nodeSelector": {"beta.kubernetes.io/os": "linux"}}},
        [
            'scheduling.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" '
            "instead"
        ],
    ),
    (
        "nodes",
        {"spec.externalID": "x"},
        ["spec.externalID: this field is deprecated, and is unused by Kubernetes"],
    ),
]


@pytest.mark.parametrize(
    ("name", "changes", "wanted"), [pytest.param(*row, id=f"{row[0]}-{min(row[1])}") for row in WARNED]
)
def test_questionable_fields_produce_warnings(name: str, changes: dict[str, Any], wanted: list[str]) -> None:
    strategy = strategy_of(name)
    assert strategy.warnings is not None
    assert strategy.warnings(valid_object(name), None) == []
    assert strategy.warnings(valid_object(name, changes), None) == wanted


def test_update_rechecks_generate_name_of_controller_revision_only() -> None:
    assert strategy_of("controllerrevisions.apps").check_name_again("A", True)
    assert not strategy_of("deployments.apps").check_name_again("A", True)
