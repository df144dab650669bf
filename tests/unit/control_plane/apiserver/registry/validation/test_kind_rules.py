"""For every stored kind, a valid object passes and an invalid one gets upstream's error."""

from typing import Any

import pytest

from tests.unit.control_plane.apiserver.registry import good_objects
from tests.unit.control_plane.apiserver.registry.good_objects import (
    GOOD,
    NEED_CRYPTOGRAPHY,
    strategy_of,
    valid_object,
)
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings

STORED = sorted({r.group_resource for r in good_objects.STORED if r.is_stored and r.group != "events.k8s.io"})


def test_every_stored_kind_has_valid_example_object() -> None:
    assert sorted(GOOD) == STORED


@pytest.mark.parametrize("name", [name for name in STORED if name not in NEED_CRYPTOGRAPHY])
def test_valid_object_passes_create_update_and_status_validation(name: str) -> None:
    strategy, obj = strategy_of(name), valid_object(name)
    assert error_strings(strategy.validate(obj)) == []
    assert error_strings(strategy.validate_update(obj, valid_object(name))) == []
    assert error_strings(strategy.validate_status(obj, valid_object(name))) == []
    assert strategy.check_name(obj["metadata"]["name"], False) == []


_SPEC = "spec: Invalid value: "

#: Kind, changes of the good object, what is said. Only the beginnings of the errors are compared.
REFUSED: list[tuple[str, dict[str, Any], list[str]]] = [
    (
        "podgroups.scheduling.k8s.io",
        {"spec.schedulingPolicy": {"gang": {"minCount": 0}, "basic": {}}, "spec.disruptionMode": {}},
        [
            'spec.schedulingPolicy: Invalid value: "{basic, gang}": must specify exactly one of: `basic`',
            "spec.schedulingPolicy.gang.minCount: Invalid value: 0: must be greater than or equal to 1",
            'spec.disruptionMode: Invalid value: "": must specify exactly one of: `single`, `all`',
        ],
    ),
    (
        "workloads.scheduling.k8s.io",
        {"spec.podGroupTemplates": [{"name": "T", "schedulingPolicy": {"basic": {}}}, {"name": "T"}]},
        [
            'spec.podGroupTemplates[0].name: Invalid value: "T": a lowercase RFC 1123 label',
            'spec.podGroupTemplates[1].name: Invalid value: "T": a lowercase RFC 1123 label',
            'spec.podGroupTemplates[1]: Duplicate value: "T"',
            'spec.podGroupTemplates[1].schedulingPolicy: Invalid value: "": must specify exactly one of',
        ],
    ),
    (
        "roles.rbac.authorization.k8s.io",
        {"rules": [{"verbs": []}, {"nonResourceURLs": ["/x"]}]},
        [
            "rules[0].apiGroups: Required value: resource rules must supply at least one api group",
            "rules[0].resources: Required value: resource rules must supply at least one resource",
            'rules[1].nonResourceURLs: Invalid value: ["/x"]: namespaced rules cannot apply to',
            "rules[0].verbs: Required value",
            "rules[1].verbs: Required value",
        ],
    ),
    (
        "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io",
        {"spec": {"type": "", "limited": {}}},
        ["spec.limited: Forbidden", "spec.type: Required value"],
    ),
    (
        "statefulsets.apps",
        {"spec.template.spec.containers": [{"name": "c"}], "spec.serviceName": "Not A Name"},
        [
            'spec.serviceName: Invalid value: "Not A Name": a lowercase RFC 1123 label must consist of',
            "spec.template.spec.containers[0].image: Required value",
        ],
    ),
    (
        "statefulsets.apps",
        {"spec.template.spec.containers[0].resources": {"requests": {"cpu": "5"}, "limits": {"cpu": "1"}}},
        [
            'spec.template.spec.containers[0].resources.requests: Invalid value: "5": must be less',
        ],
    ),
    (
        "pods",
        {
            "spec.volumes": [{"name": "v", "emptyDir": {}}],
            "spec.containers[0].volumeMounts": [
                {"name": "v", "mountPath": "/a", "subPath": "../x"},
                {"name": "v", "mountPath": "/b", "subPathExpr": "/x"},
                {"name": "v", "mountPath": "/c", "mountPropagation": "Odd"},
            ],
        },
        [
            "spec.containers[0].volumeMounts.subPath: Invalid value: \"../x\": must not contain '..'",
            'spec.containers[0].volumeMounts.subPathExpr: Invalid value: "/x": must be a relative path',
            'spec.containers[0].volumeMounts.mountPropagation: Unsupported value: "Odd": supported',
        ],
    ),
    (
        "limitranges",
        {"spec.limits": [{"type": "Odd", "max": {"x": "1"}}]},
        [
            'spec.limits[0].type: Invalid value: "Odd": must be a standard limit type or fully qualified',
            'spec.limits[0].max[x]: Invalid value: "x": must be a standard resource type or fully qualified',
        ],
    ),
    (
        "limitranges",
        {"spec.limits[0].min": {"cpu": "500m"}, "spec.limits[0].maxLimitRequestRatio": {"cpu": "3"}},
        [
            'spec.limits[0].maxLimitRequestRatio[cpu]: Invalid value: "3": ratio 3 is greater than max/min',
        ],
    ),
    (
        "persistentvolumes",
        {"spec.hostPath.path": "/a/../b", "spec.nodeAffinity": {}},
        [
            "spec.nodeAffinity.required: Required value: must specify required node constraints",
            "spec.hostPath.path: Invalid value: \"/a/../b\": must not contain '..'",
        ],
    ),
    (
        "endpoints",
        {"subsets[0].addresses[0].hostname": "A", "subsets[0].addresses[0].nodeName": "B"},
        [
            'subsets[0].addresses[0].hostname: Invalid value: "A": a lowercase RFC 1123 label',
            'subsets[0].addresses[0].nodeName: Invalid value: "B": a lowercase RFC 1123 subdomain',
        ],
    ),
    ("configmaps", {"data": {"a b": ""}}, ['data[a b]: Invalid value: "a b": ']),
    (
        "secrets",
        {"type": "kubernetes.io/tls"},
        ["data[tls.crt]: Required value", "data[tls.key]: Required value"],
    ),
    (
        "endpoints",
        {"subsets[0].addresses[0].ip": "127.0.0.1"},
        ['subsets[0].addresses[0].ip: Invalid value: "127.0.0.1": may not be in the loopback range'],
    ),
    (
        "limitranges",
        {"spec.limits[0].min": {"cpu": "2"}},
        [
            'spec.limits[0].min[cpu]: Invalid value: "2": min value 2 is greater than max value 1',
            'spec.limits[0].defaultRequest[cpu]: Invalid value: "1": min value 2 is greater than',
            'spec.limits[0].default[cpu]: Invalid value: "2": min value 2 is greater than default value 1',
        ],
    ),
    ("namespaces", {"spec.finalizers": ["odd"]}, ['spec.finalizers: Invalid value: "odd": name is neither']),
    (
        "nodes",
        {"spec.taints": [{"key": "a", "effect": "Never"}]},
        ['metadata.taints[0].effect: Unsupported value: "Never": supported values: "NoSchedule", '],
    ),
    (
        "nodes",
        {"status": {"declaredFeatures": ["B", "A/b", "c"]}},
        [
            'status.declaredFeatures[1]: Invalid value: "A/b": list must be sorted alphabetically',
            'status.declaredFeatures[2]: Invalid value: "c": invalid feature name "c": must start with an Up',
        ],
    ),
    (
        "nodes",
        {"spec.podCIDRs": ["10.244.0.0/24", "10.245.0.0/24"]},
        [
            "spec.podCIDRs: Invalid value: ",
        ],
    ),
    (
        "persistentvolumeclaims",
        {"spec.accessModes": []},
        ["spec.accessModes: Required value: at least 1 access"],
    ),
    (
        "persistentvolumeclaims",
        {"spec.dataSourceRef": {"kind": "Thing", "name": "t"}},
        [
            "spec.dataSourceRef: Invalid value: \"Thing\": must be 'PersistentVolumeClaim' when "
            "referencing the"
        ],
    ),
    ("persistentvolumes", {"spec.hostPath": None}, ["spec: Required value: must specify a volume type"]),
    (
        "persistentvolumes",
        {"spec.persistentVolumeReclaimPolicy": "Recycle", "spec.hostPath.path": "/"},
        ["spec.persistentVolumeReclaimPolicy: Forbidden: may not be 'recycle' for a hostPath mount of '/'"],
    ),
    (
        "replicationcontrollers",
        {"spec.template.spec.activeDeadlineSeconds": 5},
        [
            "spec.template.spec.activeDeadlineSeconds: Forbidden: activeDeadlineSeconds in "
            "ReplicationController"
        ],
    ),
    (
        "resourcequotas",
        {"spec.scopes": ["BestEffort", "NotBestEffort"], "spec.hard": {"cpu": "1", "pods": "500m"}},
        [
            'spec.hard[pods]: Invalid value: "500m": must be an integer',
            "spec.scopes: Invalid value: ",
            "spec.scopes: Invalid value: ",
        ],
    ),
    (
        "services",
        {"spec.type": "LoadBalancer"},
        ["spec.clusterIPs[0]: Invalid value: \"None\": may not be set to 'None' for LoadBalancer services"],
    ),
    (
        "services",
        {"spec.loadBalancerSourceRanges": ["10.0.0.0/8"], "spec.ports[0].nodePort": 30000},
        [
            "spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'",
            "spec.LoadBalancerSourceRanges: Forbidden: may only be used when `type` is 'LoadBalancer'",
        ],
    ),
    (
        "deployments.apps",
        {"spec.selector": {}},
        ["spec.selector: Invalid value: {}: empty selector is invalid"],
    ),
    (
        "statefulsets.apps",
        {"spec.podManagementPolicy": "Odd"},
        ["spec.podManagementPolicy: Invalid value: \"Odd\": must be 'OrderedReady' or 'Parallel'"],
    ),
    (
        "jobs.batch",
        {"spec.manualSelector": None},
        [
            f"spec.template.metadata.labels[{key}]: Required value: must be '{value}'"
            for key, value in (
                ("controller-uid", "u"),
                ("job-name", "x"),
                ("batch.kubernetes.io/controller-uid", "u"),
                ("batch.kubernetes.io/job-name", "x"),
            )
        ]
        + ["spec.selector: Invalid value: "],
    ),
    (
        "jobs.batch",
        {
            "spec.podFailurePolicy": {
                "rules": [
                    {"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [2, 0]}},
                    {"action": "Ignore"},
                ]
            }
        },
        [
            'spec.podFailurePolicy.rules[0].action: Invalid value: "FailIndex": requires the '
            "backoffLimitPerIndex",
            "spec.podFailurePolicy.rules[0].onExitCodes.values[1]: Invalid value: 0: must not be 0 for the "
            "In",
            "spec.podFailurePolicy.rules[0].onExitCodes.values: Invalid value: [2,0]: must be ordered",
            "spec.podFailurePolicy.rules[1]: Invalid value: specifying one of OnExitCodes and "
            "OnPodConditions",
            'spec.podReplacementPolicy: Unsupported value: "TerminatingOrFailed": supported values: "Failed"',
        ],
    ),
    (
        "deployments.apps",
        {"spec.selector": {"matchLabels": {"a": "b!"}}, "spec.template.spec.containers": []},
        [
            'spec.selector.matchLabels: Invalid value: "b!": a valid label must be',
            'spec.selector: Invalid value: {"matchLabels":{"a":"b!"}}: invalid label selector',
        ],
    ),
    (
        "statefulsets.apps",
        {"spec.selector": {"matchLabels": {"a": "b!"}}, "spec.template.spec.containers": []},
        [
            'spec.selector.matchLabels: Invalid value: "b!": a valid label must be',
            'spec.selector: Invalid value: {"matchLabels":{"a":"b!"}}',
        ],
    ),
    (
        "cronjobs.batch",
        {"spec.jobTemplate.spec.selector": {"matchLabels": {"a": "b"}}},
        ['spec.jobTemplate.spec.selector: Invalid value: {"matchLabels":{"a":"b"}}: `selector` will be auto'],
    ),
    (
        "jobs.batch",
        {
            "spec.completionMode": "Indexed",
            "spec.completions": 3,
            "spec.successPolicy": {"rules": [{"succeededIndexes": "0,2-3", "succeededCount": 4}, {}]},
        },
        [
            'spec.successPolicy.rules[0].succeededIndexes: Invalid value: "0,2-3": error parsing '
            "succeededIndexes",
            "spec.successPolicy.rules[0].succeededCount: Invalid value: 4: must be less than or equal to 3",
            "spec.successPolicy.rules[0].succeededCount: Invalid value: 4: must be less than or equal to 0",
            "spec.successPolicy.rules[1]: Required value: at least one of succeededCount or succeededIndexes",
        ],
    ),
    (
        "jobs.batch",
        {"spec.managedBy": "odd"},
        ['spec.managedBy: Invalid value: "odd": must be a domain-prefixed'],
    ),
    (
        "cronjobs.batch",
        {"spec.schedule": "TZ=UTC * * * * *"},
        ['spec.schedule: Invalid value: "TZ=UTC * * * * *": cannot use TZ or CRON_TZ in schedule'],
    ),
    (
        "horizontalpodautoscalers.autoscaling",
        {"spec.minReplicas": 5},
        ["spec.maxReplicas: Invalid value: 3: must be greater than or equal to `minReplicas`"],
    ),
    (
        "horizontalpodautoscalers.autoscaling",
        {
            "spec.scaleTargetRef": {"apiVersion": "v1", "kind": "Deployment", "name": "a/b"},
            "spec.maxReplicas": 0,
        },
        [
            "spec.maxReplicas: Invalid value: 0: must be greater than or equal to `minReplicas`",
            "spec.scaleTargetRef.name: Invalid value: \"a/b\": may not contain '/'",
            'spec.scaleTargetRef.apiVersion: Invalid value: "v1": apiVersion must specify API group',
            "spec.maxReplicas: Required value",
        ],
    ),
    (
        "horizontalpodautoscalers.autoscaling",
        {
            "spec.minReplicas": 0,
            "spec.metrics": [
                {
                    "type": "Pods",
                    "pods": {"metric": {"name": "a%b"}, "target": {"type": "Value", "averageValue": "0"}},
                },
                {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization"}}},
                {"type": "Odd"},
                {"type": "Resource", "pods": {"metric": {}, "target": {"type": "AverageValue"}}},
            ],
            "spec.behavior": {"scaleUp": {"stabilizationWindowSeconds": 3601, "tolerance": "-1"}},
        },
        [
            "spec.metrics[0].pods.metric.name: Invalid value: \"a%b\": may not contain '%'",
            'spec.metrics[0].pods.target.averageValue: Invalid value: "0": must be positive',
            "spec.metrics[1].resource.target.averageUtilization: Required value: must set either a targe",
            'spec.metrics[2].type: Unsupported value: "Odd": supported values: "ContainerResource", "Ext',
            'spec.metrics[2].type: Unsupported value: "Odd": supported values: "ContainerResource", "Ext',
            "spec.metrics[3].pods.metric.name: Required value: must specify a metric name",
            "spec.metrics[3].pods.target.averageValue: Required value: must specify a positive target av",
            "spec.metrics[3].resource: Required value: must populate information for the given metric source",
            "spec.metrics: Forbidden: must specify at least one Object or External metric to support scaling",
            "spec.behavior.scaleUp.stabilizationWindowSeconds: Invalid value: 3601: must be less than or",
            'spec.behavior.scaleUp.tolerance: Invalid value: "-1": must be greater than or equal to 0',
        ],
    ),
    (
        "podcertificaterequests.certificates.k8s.io",
        {"spec.podUID": "", "spec.maxExpirationSeconds": 60},
        [
            'spec.podUID: Invalid value: "": must not be empty',
            "spec.maxExpirationSeconds: Invalid value: 60: must be in the range",
        ],
    ),
    (
        "ingresses.networking.k8s.io",
        {"spec.defaultBackend": None},
        ["spec: Invalid value: null: either `defaultBackend` or `rules` must be specified"],
    ),
    (
        "networkpolicies.networking.k8s.io",
        {"spec.ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.0/8"]}}]}]},
        [
            'spec.ingress[0].from[0].ipBlock.except[0]: Invalid value: "10.0.0.0/8": must be a strict '
            "subset of"
        ],
    ),
    (
        "poddisruptionbudgets.policy",
        {"spec.maxUnavailable": "5"},
        [f"{_SPEC}", 'spec.maxUnavailable: Invalid value: "5": a valid percent string must be'],
    ),
    (
        "clusterrolebindings.rbac.authorization.k8s.io",
        {"subjects": [{"kind": "ServiceAccount", "name": "s"}]},
        ["subjects[0].namespace: Required value"],
    ),
    (
        "roles.rbac.authorization.k8s.io",
        {"rules": [{"nonResourceURLs": ["/x"], "verbs": ["get"]}]},
        [
            'rules[0].nonResourceURLs: Invalid value: ["/x"]: namespaced rules cannot apply to non-resource '
            "URLs"
        ],
    ),
    (
        "csidrivers.storage.k8s.io",
        {
            "spec.tokenRequests": [{"audience": "a", "expirationSeconds": 5}, {"audience": "a"}],
            "spec.volumeLifecycleModes": ["Odd"],
        },
        [
            "spec.tokenRequests[0].expirationSeconds: Invalid value: 5: may not specify a duration less than",
            'spec.tokenRequests[1].audience: Duplicate value: "a"',
            'spec.volumeLifecycleModes: Unsupported value: "Odd": supported values: "Persistent", '
            '"Ephemeral"',
        ],
    ),
    (
        "csinodes.storage.k8s.io",
        {"spec.drivers": [{"name": "d.example.com", "nodeID": "n"}, {"name": "d.example.com", "nodeID": ""}]},
        ["spec.drivers[1].nodeID: Required value", 'spec.drivers[1].name: Duplicate value: "d.example.com"'],
    ),
    (
        "csistoragecapacities.storage.k8s.io",
        {"capacity": "-1"},
        ['capacity: Invalid value: "-1": must be greater'],
    ),
    (
        "storageclasses.storage.k8s.io",
        {"allowedTopologies": [{"matchLabelExpressions": [{"key": "zone"}]}], "parameters": {"": "x"}},
        [
            'parameters: Invalid value: "": field can not be empty.',
            "allowedTopologies[0].matchLabelExpressions[0].values: Required value",
        ],
    ),
    (
        "volumeattachments.storage.k8s.io",
        {"spec.source": {}},
        [
            "spec.source: Required value: must specify exactly one of inlineVolumeSpec and "
            "persistentVolumeName"
        ],
    ),
    (
        "volumeattributesclasses.storage.k8s.io",
        {"parameters": {}},
        ["parameters: Required value: must contain at least one key/value pair"],
    ),
    (
        "priorityclasses.scheduling.k8s.io",
        {"value": 2_000_000_000},
        ["value: Forbidden: maximum allowed value of a user defined priority is 1000000000"],
    ),
    (
        "leases.coordination.k8s.io",
        {"spec.leaseDurationSeconds": 0},
        ["spec.leaseDurationSeconds: Invalid value"],
    ),
    (
        "runtimeclasses.node.k8s.io",
        {"handler": "Run"},
        ['handler: Invalid value: "Run": a lowercase RFC 1123'],
    ),
    (
        "endpointslices.discovery.k8s.io",
        {"endpoints[0].addresses": ["fd00::1"]},
        ['endpoints[0].addresses: Invalid value: "fd00::1": must be an IPv4 address'],
    ),
    (
        "endpointslices.discovery.k8s.io",
        {
            "ports": [{"name": "Web", "protocol": "TCP"}, {"name": "Web", "protocol": "TCP"}],
            "endpoints": [
                {"addresses": []},
                {"addresses": ["127.0.0.1"], "nodeName": "A", "hostname": "a.b"},
                {"addresses": ["10.0.0.1"], "hints": {"forZones": [{"name": "a"}, {"name": "a"}]}},
            ],
        },
        [
            'ports[0].name: Invalid value: "Web": a lowercase RFC 1123 label',
            'ports[1].name: Invalid value: "Web": a lowercase RFC 1123 label',
            'ports[1].name: Duplicate value: "Web"',
            'endpoints[1].addresses[0]: Invalid value: "127.0.0.1": may not be in the loopback range',
            'endpoints[1].nodeName: Invalid value: "A": a lowercase RFC 1123 subdomain',
            'endpoints[1].hostname: Invalid value: "a.b": must not contain dots',
            'endpoints[2].hints.forZones[1].name: Duplicate value: "a"',
            "endpoints[0].addresses: Required value",
        ],
    ),
    (
        "leases.coordination.k8s.io",
        {"spec": {"preferredHolder": "a", "leaseTransitions": -1}},
        [
            "spec.leaseTransitions: Invalid value: -1: must be greater than or equal to 0",
            "spec.preferredHolder: Forbidden: may only be specified if `strategy` is defined",
        ],
    ),
    (
        "priorityclasses.scheduling.k8s.io",
        {"metadata.name": "system-node-critical"},
        [
            "metadata.name: Forbidden: priority class names with 'system-' prefix are reserved for system "
            "use only. error: value of system-node-critical PriorityClass must be 2000001000"
        ],
    ),
    (
        "runtimeclasses.node.k8s.io",
        {
            "handler": "",
            "scheduling": {"tolerations": [{"key": "a", "operator": "Exists"}] * 2},
            "overhead": {"podFixed": {"cpu": "-1"}},
        },
        [
            'overhead.limits[cpu]: Invalid value: "-1": must be greater than or equal to 0',
            'scheduling.tolerations[1]: Duplicate value: {"Key":"a","Operator":"Exists","Value":"",',
            "handler: Required value",
        ],
    ),
    (
        "volumeattachments.storage.k8s.io",
        {"spec": {"attacher": "", "nodeName": "A", "source": {"persistentVolumeName": ""}}},
        [
            "spec.source.persistentVolumeName: Required value: must specify non empty persistentVolumeName",
            'spec.nodeName: Invalid value: "A": a lowercase RFC 1123 subdomain',
            'spec.source.persistentVolumeName: Invalid value: "": a lowercase RFC 1123 subdomain',
            "spec.attacher: Required value",
        ],
    ),
    (
        "storageclasses.storage.k8s.io",
        {
            "volumeBindingMode": "Odd",
            "allowedTopologies": [
                {"matchLabelExpressions": [{"key": "a", "values": ["x", "y"]}]},
                {"matchLabelExpressions": [{"key": "a", "values": ["y", "x"]}]},
                {"matchLabelExpressions": [{"key": "a", "values": []}, {"key": "a", "values": ["x", "x"]}]},
            ],
        },
        [
            'volumeBindingMode: Unsupported value: "Odd": supported values: "Immediate", "WaitForFirst',
            'allowedTopologies[1].matchLabelExpressions: Duplicate value: ""',
            "allowedTopologies[2].matchLabelExpressions[0].values: Required value",
            'allowedTopologies[2].matchLabelExpressions[1].values[1]: Duplicate value: "x"',
            'allowedTopologies[2].matchLabelExpressions[1].key: Duplicate value: "a"',
        ],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {
            "spec.devices.requests[0].exactly.count": 0,
            "spec.devices.requests[0].exactly.allocationMode": "Odd",
            "spec.devices.constraints": [{"requests": ["x"], "matchAttribute": "model"}],
        },
        [
            'spec.devices.constraints[0].requests[0]: Invalid value: "x": must be the name of a request in '
            "the",
            'spec.devices.requests[0].exactly.allocationMode: Unsupported value: "Odd": supported values: '
            '"All"',
            'spec.devices.constraints[0].matchAttribute: Invalid value: "model": a fully qualified name must',
        ],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {"spec.devices.requests[0].exactly.selectors": [{"cel": {"expression": "device.size > 1"}}]},
        [
            'spec.devices.requests[0].exactly.selectors[0].cel.expression: Invalid value: "device.size > 1": '
            "compilation failed: ERROR: <input>:1:7: undefined field 'size'",
        ],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {
            "spec.devices.requests[0].exactly.selectors": [
                {"cel": {"expression": f"device.driver == 'x' {' ' * 10_000}"}} for _ in range(7)
            ]
        },
        ["spec.devices.requests: Forbidden: the selectors' expressions may have 65536 bytes together"],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {"spec.devices.requests[0].firstAvailable": [{"name": "s", "deviceClassName": "c"}]},
        ["spec.devices.requests[0]: Invalid value: null: exactly one of `exactly` or `firstAvailable` is"],
    ),
    (
        "resourceclaims.resource.k8s.io",
        {
            "spec.devices.requests": [
                {"name": "r", "exactly": {"deviceClassName": "", "allocationMode": "ExactCount", "count": 1}},
                {"name": "r", "firstAvailable": [{"name": "A", "allocationMode": "All", "count": 2}]},
            ],
            "spec.devices.constraints": [{"requests": ["r", "r"]}],
        },
        [
            "spec.devices.requests[0].exactly.deviceClassName: Required value",
            'spec.devices.requests[1].firstAvailable[0].name: Invalid value: "A": a lowercase RFC 1123 label',
            "spec.devices.requests[1].firstAvailable[0].count: Invalid value: 2: must not be specified when",
            'spec.devices.constraints[0]: Required value: exactly one of "matchAttribute" or "distinct',
            "spec.devices.requests[1].firstAvailable[0].deviceClassName: Required value",
            'spec.devices.requests[1]: Duplicate value: "r"',
            'spec.devices.constraints[0].requests[1]: Duplicate value: "r"',
        ],
    ),
    (
        "resourceslices.resource.k8s.io",
        {
            "spec.allNodes": True,
            "spec.pool.resourceSliceCount": 0,
            "spec.devices[0].attributes": {"v": {"version": "1"}, "w": {}},
        },
        [
            "spec.pool.resourceSliceCount: Invalid value: 0: must be greater than zero",
            'spec: Invalid value: "{`nodeName`, `allNodes`}": exactly one of `nodeName`, `nodeSelector`,',
            'spec.devices[0].attributes[v].version: Invalid value: "1": must be a string compatible with '
            "semver",
            'spec.devices[0].attributes[w]: Invalid value: "": must specify one of: `int`',
        ],
    ),
    (
        "resourceslices.resource.k8s.io",
        {
            "spec.perDeviceNodeSelection": False,
            "spec.sharedCounters": [{}],
            "spec.devices": [{"name": "d", "allNodes": True, "bindingFailureConditions": ["a"]}],
        },
        [
            "spec.perDeviceNodeSelection: Invalid value: false: must be either unset or set to true",
            'spec: Invalid value: "": only one of `sharedCounters` or `devices` is allowed',
            "spec.devices[0]: Invalid value: null: `nodeName`, `nodeSelector` and `allNodes` can only be set",
            "spec.devices[0].bindingConditions: Invalid value: null: bindingConditions are required to use",
            "spec.sharedCounters[0].name: Required value",
            "spec.sharedCounters[0].counters: Required value",
        ],
    ),
    (
        "resourceclaimtemplates.resource.k8s.io",
        {"spec.metadata": {"uid": "x", "finalizers": ["a/b"], "labels": {"a": "?"}}},
        [
            'spec.metadata.labels: Invalid value: "?": a valid label must be',
            "spec.metadata.uID: Forbidden: cannot be set",
            "spec.metadata.finalizers: Forbidden: cannot be set",
        ],
    ),
    (
        "deviceclasses.resource.k8s.io",
        {
            "spec.extendedResourceName": "gpu",
            "spec.config": [{"opaque": {"driver": "a_b", "parameters": "text"}}],
        },
        [
            'spec.config[0].opaque.parameters: Invalid value: "<value omitted>": must be a valid JSON object',
            'spec.config[0].opaque.driver: Invalid value: "a_b": an RFC 1123 subdomain must consist of alpha',
            'spec.extendedResourceName: Invalid value: "gpu": a name must be a domain-prefixed path, such as',
        ],
    ),
    (
        "deviceclasses.resource.k8s.io",
        {"spec.selectors": [{}], "spec.config": [{}]},
        [
            "spec.selectors[0].cel: Required value",
            "spec.config[0].opaque: Required value",
        ],
    ),
    (
        "devicetaintrules.resource.k8s.io",
        {"spec.taint.effect": "Odd"},
        ['spec.taint.effect: Unsupported value: "Odd": supported values: "NoExecute", "NoSchedule", "None"'],
    ),
    (
        "storageversionmigrations.storagemigration.k8s.io",
        {"spec.resource.resource": ""},
        ["spec.resource.resource: Required value"],
    ),
]


@pytest.mark.parametrize(
    ("name", "changes", "wanted"), [pytest.param(*row, id=f"{row[0]}-{min(row[1])}") for row in REFUSED]
)
def test_invalid_object_is_rejected_with_upstream_messages(
    name: str, changes: dict[str, Any], wanted: list[str]
) -> None:
    messages = error_strings(strategy_of(name).validate(valid_object(name, changes)))
    assert [text[: len(start)] for text, start in zip(messages, wanted, strict=True)] == wanted


def test_pod_group_update_may_change_only_min_count() -> None:
    strategy, old = strategy_of("podgroups.scheduling.k8s.io"), valid_object("podgroups.scheduling.k8s.io")
    resized = valid_object(
        "podgroups.scheduling.k8s.io", {"spec.schedulingPolicy": {"gang": {"minCount": 5}}}
    )
    assert error_strings(strategy.validate_update(resized, old)) == []
    changed_policy = valid_object(
        "podgroups.scheduling.k8s.io", {"spec.schedulingPolicy": {"basic": {}}, "spec.priority": 7}
    )
    assert {
        text.partition(":")[0] for text in error_strings(strategy.validate_update(changed_policy, old))
    } == {
        "spec.priority",
        "spec.schedulingPolicy",
    }
