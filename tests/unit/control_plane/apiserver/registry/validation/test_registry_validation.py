"""Invalid objects get upstream's field errors, with the same paths and messages."""

import copy
from collections.abc import Callable
from typing import Any

import pytest

from control_plane.api import pod_defaults
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import core as core_defaults
from control_plane.apiserver.registry.defaults import workloads as workload_defaults
from control_plane.apiserver.registry.validation import (
    config_maps_and_secrets,
    cron,
    objectmeta,
    pod_updates,
    pods,
    policy,
    priority_classes,
    service_cidrs,
    services,
    workloads,
)


def error_strings(field_errors: list[FieldError]) -> list[str]:
    return [str(error) for error in field_errors]


def put(obj: Any, path: str, value: Any) -> None:
    """Sets ``a.b[0].c``; None removes it."""
    steps = path.replace("[", ".").replace("]", "").split(".")
    for step in steps[:-1]:
        obj = obj[int(step)] if isinstance(obj, list) else obj.setdefault(step, {})
    last = steps[-1]
    if value is None:
        obj.pop(last, None)
    elif isinstance(obj, list):
        obj[int(last)] = value
    else:
        obj[last] = value


def valid_pod(**changes: Any) -> Object:
    """A valid pod with changes by path (``__`` for a dot)."""
    obj: Object = {
        "metadata": {"name": "p", "namespace": "default"},
        "spec": {
            "containers": [
                {
                    "name": "c",
                    "image": "app:1",
                    "ports": [{"containerPort": 80, "name": "http"}],
                    "env": [{"name": "A", "value": "b"}],
                    "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}},
                    "volumeMounts": [{"name": "v", "mountPath": "/v"}],
                }
            ],
            "volumes": [{"name": "v", "emptyDir": {}}],
        },
    }
    pod_defaults.default_pod(obj)
    for path, value in changes.items():
        put(obj, path, value)
    return obj


def test_valid_pod_has_no_errors() -> None:
    assert pods.validate_pod(valid_pod()) == []
    searches = [".", "_sip._tcp.abc_d.example.com"]
    assert pods.validate_pod(valid_pod(**{"spec.dnsConfig": {"searches": searches}})) == []


CONTAINER = "spec.containers[0]"
DNS_LABEL = (
    "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start "
    "and end "
    "with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is "
    "'[a-z0-9]([-a-z0-9]*[a-z0-9])?')"
)


@pytest.mark.parametrize(
    ("path", "value", "wanted"),
    [
        ("spec.containers", [], "spec.containers: Required value"),
        (f"{CONTAINER}.name", "Bad", f'{CONTAINER}.name: Invalid value: "Bad": {DNS_LABEL}'),
        (f"{CONTAINER}.image", "", f"{CONTAINER}.image: Required value"),
        (
            f"{CONTAINER}.imagePullPolicy",
            "Often",
            f'{CONTAINER}.imagePullPolicy: Unsupported value: "Often": supported values: "Always", '
            '"IfNotPresent", '
            '"Never"',
        ),
        (f"{CONTAINER}.ports[0].containerPort", None, f"{CONTAINER}.ports[0].containerPort: Required value"),
        (
            f"{CONTAINER}.ports[0].containerPort",
            70000,
            f"{CONTAINER}.ports[0].containerPort: Invalid value: 70000: must be between 1 and 65535, "
            "inclusive",
        ),
        (
            f"{CONTAINER}.volumeMounts[0].name",
            "other",
            f'{CONTAINER}.volumeMounts[0].name: Not found: "other"',
        ),
        (
            f"{CONTAINER}.resources.requests.cpu",
            "3",
            f'{CONTAINER}.resources.requests: Invalid value: "3": must be less than or equal to cpu limit '
            "of 2",
        ),
        (
            f"{CONTAINER}.resources.limits.gpu",
            "1",
            f'{CONTAINER}.resources.limits[gpu]: Invalid value: "gpu": must be a standard resource for '
            "containers",
        ),
        (
            f"{CONTAINER}.env[0].valueFrom",
            {"fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.name"}},
            f'{CONTAINER}.env[0].valueFrom: Invalid value: "": may not be specified when `value` is not '
            "empty",
        ),
        (
            f"{CONTAINER}.livenessProbe",
            {"exec": {"command": ["a"]}, "successThreshold": 2},
            f"{CONTAINER}.livenessProbe.successThreshold: Invalid value: 2: must be 1",
        ),
        (
            f"{CONTAINER}.readinessProbe",
            {"successThreshold": 1},
            f"{CONTAINER}.readinessProbe: Required value: must specify a handler type",
        ),
        (
            f"{CONTAINER}.securityContext",
            {"runAsUser": -1},
            f"{CONTAINER}.securityContext.runAsUser: Invalid value: -1: must be between 0 and 2147483647, "
            "inclusive",
        ),
        (
            "spec.volumes[0].hostPath",
            {"path": "/x"},
            "spec.volumes[0].hostPath: Forbidden: may not specify more than 1 volume type",
        ),
        (
            "spec.volumes[0]",
            {
                "name": "v",
                "projected": {
                    "sources": [
                        {"clusterTrustBundle": {"signerName": "a.example/s", "path": "p"}},
                        {"clusterTrustBundle": {"name": "a", "path": "p"}},
                    ]
                },
            },
            'spec.volumes[0].projected: Invalid value: "p": conflicting duplicate paths',
        ),
        (
            "spec.volumes[0]",
            {
                "name": "v",
                "projected": {
                    "sources": [
                        {
                            "podCertificate": {
                                "signerName": "a.example/s",
                                "keyType": "ED25519",
                                "keyPath": "key.pem",
                                "userAnnotations": {"plain": "x"},
                            }
                        }
                    ]
                },
            },
            "spec.volumes[0].projected.sources[0].podCertificate.userAnnotations: Invalid value: "
            '"plain": must be a domain-prefixed key (such as "acme.io/foo")',
        ),
        (
            "spec.restartPolicy",
            "Sometimes",
            'spec.restartPolicy: Unsupported value: "Sometimes": supported values: "Always", '
            '"OnFailure", "Never"',
        ),
        (
            "spec.activeDeadlineSeconds",
            0,
            "spec.activeDeadlineSeconds: Invalid value: 0: must be between 1 and 2147483647, inclusive",
        ),
        (
            "spec.tolerations",
            [{"key": "a", "operator": "Exists", "effect": "NoSchedule", "tolerationSeconds": 5}],
            "spec.tolerations[0].effect: Invalid value: \"NoSchedule\": effect must be 'NoExecute' when "
            "`tolerationSeconds` is set",
        ),
        (
            "spec.topologySpreadConstraints",
            [{"maxSkew": 0, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
            "spec.topologySpreadConstraints[0].maxSkew: Invalid value: 0: must be greater than zero",
        ),
        (
            "spec.affinity",
            {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []}}},
            "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms: "
            "Required "
            "value: must have at least one node selector term",
        ),
    ],
)
def test_invalid_pod_error_names_field_and_reason(path: str, value: Any, wanted: str) -> None:
    assert wanted in error_strings(pods.validate_pod(valid_pod(**{path: value})))


def test_container_names_are_unique_over_init_containers() -> None:
    obj = valid_pod()
    obj["spec"]["initContainers"] = [copy.deepcopy(obj["spec"]["containers"][0])]
    assert error_strings(pods.validate_pod(obj)) == ['spec.initContainers[0].name: Duplicate value: "c"']


def test_a_pod_update_may_change_images_and_add_tolerations() -> None:
    new = valid_pod(**{"spec.containers[0].image": "app:2"})
    new["spec"]["tolerations"] = [{"key": "a", "operator": "Exists"}]
    assert pod_updates.validate_pod_update(new, valid_pod()) == []


def test_pod_update_of_immutable_field_is_rejected_with_diff() -> None:
    new = valid_pod(**{"spec.hostname": "other"})
    messages = error_strings(pod_updates.validate_pod_update(new, valid_pod()))
    assert len(messages) == 1
    assert messages[0].startswith(
        "spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`,"
        "`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to "
        "existing "
        "tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously "
        "negative)\n@@ "
    )
    assert '\n- "Hostname": "",\n+ "Hostname": "other",\n' in messages[0]


def test_metadata_errors_name_the_field() -> None:
    meta = {
        "name": "x",
        "namespace": "default",
        "labels": {"a b": "c", "ok": "-"},
        "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "", "uid": "u"}],
        "finalizers": ["orphan", "foregroundDeletion"],
    }
    field_errors = objectmeta.validate_object_meta(meta, True, lambda name, prefix: [])
    assert [error.field for error in field_errors] == [
        "metadata.labels",
        "metadata.labels",
        "metadata.ownerReferences[0].name",
        "metadata.finalizers",
    ]


OWNER = {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"}
_TWO_CONTROLLERS = (
    'Only one reference can have Controller set to true. Found "true" in references for Pod/p and Pod/'
)


@pytest.mark.parametrize(
    ("references", "wanted"),
    [
        ([OWNER, {**OWNER, "apiVersion": "apps/v1", "controller": True}], []),
        (
            [{}],
            [
                f"metadata.ownerReferences[0].{field}: Required value: must not be empty"
                for field in ("apiVersion", "kind", "name", "uid")
            ],
        ),
        (
            [{**OWNER, "apiVersion": "a/b/c"}],
            [
                'metadata.ownerReferences[0].apiVersion: Invalid value: "a/b/c": must be <group>/<version> '
                "or <version>"
            ],
        ),
    ],
)
def test_owner_references_must_be_complete(references: list[Object], wanted: list[str]) -> None:
    meta = {"name": "x", "ownerReferences": references}
    assert error_strings(objectmeta.validate_object_meta(meta, False, lambda name, prefix: [])) == wanted


@pytest.mark.parametrize(("count", "told"), [(3, 2), (20_000, 1)])
def test_multiple_controller_references_give_bounded_error_list(count: int, told: int) -> None:
    references = [
        {**OWNER, "name": "p" if not index else str(index), "controller": True} for index in range(count)
    ]
    meta = {"name": "x", "ownerReferences": references}
    field_errors = objectmeta.validate_object_meta(meta, False, lambda name, prefix: [])
    assert [
        error.message.endswith(f"{_TWO_CONTROLLERS}{index + 1}") for index, error in enumerate(field_errors)
    ] == ([True] * told)


def test_annotations_total_size_is_limited() -> None:
    meta = {"name": "x", "annotations": {"a": "b" * 262_144}}
    field_errors = objectmeta.validate_object_meta(meta, False, lambda name, prefix: [])
    assert error_strings(field_errors) == [
        "metadata.annotations: Too long: may not be more than 262144 bytes"
    ]


def test_system_metadata_cannot_be_changed() -> None:
    old = {"name": "x", "uid": "1", "deletionTimestamp": "t", "finalizers": ["a/b"]}
    new = {"name": "x", "uid": "2", "deletionTimestamp": "t", "finalizers": ["a/b", "c/d"]}
    assert error_strings(objectmeta.validate_object_meta_update(new, old)) == [
        "metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, "
        "found new "
        'finalizers []string{"c/d"}',
        'metadata.uid: Invalid value: "2": field is immutable',
    ]


def valid_deployment(**changes: Any) -> Object:
    obj: Object = {
        "spec": {
            "selector": {"matchLabels": {"app": "a"}},
            "template": {
                "metadata": {"labels": {"app": "a"}},
                "spec": {"containers": [{"name": "c", "image": "a:1"}]},
            },
        }
    }
    workload_defaults.default_deployment(obj)
    for path, value in changes.items():
        put(obj, path, value)
    return obj


@pytest.mark.parametrize(
    ("path", "value", "wanted"),
    [
        (
            "spec.selector",
            None,
            [
                "spec.selector: Required value",
                'spec.template.metadata.labels: Invalid value: {"app":"a"}: `selector` does not match '
                "template `labels`",
            ],
        ),
        ("spec.replicas", -1, ["spec.replicas: Invalid value: -1: must be greater than or equal to 0"]),
        (
            "spec.template.metadata.labels",
            {"app": "b"},
            [
                'spec.template.metadata.labels: Invalid value: {"app":"b"}: `selector` does not match '
                "template "
                "`labels`"
            ],
        ),
        (
            "spec.strategy.rollingUpdate",
            {"maxSurge": 0, "maxUnavailable": 0},
            [
                "spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when "
                "`maxSurge` is 0"
            ],
        ),
        (
            "spec.progressDeadlineSeconds",
            0,
            ["spec.progressDeadlineSeconds: Invalid value: 0: must be greater than minReadySeconds"],
        ),
        (
            "spec.template.spec.restartPolicy",
            "Never",
            ['spec.template.spec.restartPolicy: Unsupported value: "Never": supported values: "Always"'],
        ),
    ],
)
def test_invalid_deployment_error_names_field_and_reason(path: str, value: Any, wanted: list[str]) -> None:
    assert error_strings(workloads.validate_deployment(valid_deployment(**{path: value}))) == wanted


def test_a_deployments_selector_cannot_change() -> None:
    new = valid_deployment(**{"spec.selector.matchLabels": {"app": "a", "x": "y"}})
    new["spec"]["template"]["metadata"]["labels"]["x"] = "y"
    messages = error_strings(workloads.validate_deployment_update(new, valid_deployment()))
    assert len(messages) == 1
    assert messages[0].startswith("spec.selector: Invalid value: ")
    assert messages[0].endswith(": field is immutable")


@pytest.mark.parametrize(
    ("schedule", "wanted"),
    [
        pytest.param("*/5 * * * *", "", id="every-five-minutes"),
        pytest.param("0 8-18/2 * jan,feb mon-fri", "", id="names"),
        pytest.param("@daily", "", id="descriptor"),
        pytest.param("@every 1h30m", "", id="every"),
        pytest.param("* * * *", "expected exactly 5 fields, found 4: [* * * *]", id="four-fields"),
        pytest.param("60 * * * *", "end of range (60) above maximum (59): 60", id="minute-60"),
        pytest.param("*/0 * * * *", "step of range should be a positive number: */0", id="step-0"),
        pytest.param("@often", "unrecognized descriptor: @often", id="descriptor-unknown"),
        pytest.param(
            "*/\u00b2 * * * *",
            'failed to parse int from \u00b2: strconv.Atoi: parsing "\u00b2": invalid syntax',
            id="no-ascii-digit",
        ),
    ],
)
def test_cron_schedules_are_read_like_upstreams_parser(schedule: str, wanted: str) -> None:
    assert cron.schedule_error(schedule) == wanted


@pytest.mark.parametrize("zone", ["Mars/Base", "Europe", "../UTC", "A" * 300, "a\0b"])
def test_unknown_cron_job_time_zones_are_rejected(zone: str) -> None:
    assert cron.time_zone_error(zone) == f"unknown time zone {zone}"


def valid_service(**changes: Any) -> Object:
    obj: Object = {"spec": {"ports": [{"port": 80}], "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"]}}
    core_defaults.default_service(obj)
    for path, value in changes.items():
        put(obj, path, value)
    return obj


@pytest.mark.parametrize(
    ("changes", "wanted"),
    [
        ({}, []),
        ({"spec.ports": []}, ["spec.ports: Required value"]),
        (
            {"spec.ports[0].nodePort": 30000},
            ["spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'"],
        ),
        (
            {"spec.ports": [{"port": 80, "protocol": "TCP", "targetPort": 1}] * 2},
            [
                "spec.ports[0].name: Required value",
                "spec.ports[1].name: Required value",
                'spec.ports[1]: Duplicate value: {"Name":"","Protocol":"TCP","AppProtocol":null,"Port":80,'
                '"TargetPort":0,"NodePort":0}',
            ],
        ),
        (
            {"spec.clusterIPs": ["10.0.0.1", "10.0.0.2"], "spec.ipFamilies": ["IPv6", "IPv6"]},
            [
                'spec.ipFamilies[1]: Duplicate value: "IPv6"',
                'spec.clusterIPs: Invalid value: ["10.0.0.1","10.0.0.2"]: may specify no more than one IP '
                "for each IP family",
                'spec.clusterIPs[0]: Invalid value: "10.0.0.1": expected an IPv6 value as indicated by '
                "`ipFamilies[0]`",
                'spec.clusterIPs[1]: Invalid value: "10.0.0.2": expected an IPv6 value as indicated by '
                "`ipFamilies[1]`",
            ],
        ),
        (
            {"spec.sessionAffinity": "ClientIP", "spec.sessionAffinityConfig": {"clientIP": {}}},
            [
                "spec.sessionAffinityConfig.clientIP.timeoutSeconds: Required value: when session affinity "
                "type is ClientIP"
            ],
        ),
        (
            {"spec.trafficDistribution": "Odd", "spec.type": "Odd", "spec.internalTrafficPolicy": "Odd"},
            [
                'spec.type: Unsupported value: "Odd": supported values: "ClusterIP", "ExternalName", '
                '"LoadBalancer", "NodePort"',
                'spec.internalTrafficPolicy: Unsupported value: "Odd": supported values: "Cluster", "Local"',
                'spec.trafficDistribution: Unsupported value: "Odd": supported values: "PreferClose", '
                '"PreferSameZone", "PreferSameNode"',
            ],
        ),
        (
            {"spec.loadBalancerClass": "a/b"},
            ["spec.loadBalancerClass: Forbidden: may only be used when `type` is 'LoadBalancer'"],
        ),
    ],
)
def test_invalid_service_error_names_field_and_reason(changes: Object, wanted: list[str]) -> None:
    assert error_strings(services.validate_service(valid_service(**changes))) == wanted


SIMPLE: list[tuple[str, Callable[[Object], list[FieldError]], Object, list[str]]] = [
    (
        "config-map-key",
        config_maps_and_secrets.validate_config_map,
        {"data": {"a/b": "x"}},
        [
            'data[a/b]: Invalid value: "a/b": a valid config key must consist of alphanumeric characters, '
            "'-', "
            "'_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is "
            "'[-._a-zA-Z0-9]+')"
        ],
    ),
    (
        "tls-secret",
        config_maps_and_secrets.validate_secret,
        {"type": "kubernetes.io/tls", "data": {"tls.crt": ""}},
        ["data[tls.key]: Required value"],
    ),
    (
        "role-without-verbs",
        policy.validate_role,
        {"rules": [{"apiGroups": [""], "resources": ["pods"]}]},
        ["rules[0].verbs: Required value: verbs must contain at least one value"],
    ),
    (
        "budget-with-both",
        policy.validate_pdb,
        {"spec": {"minAvailable": 1, "maxUnavailable": "10%"}},
        [
            'spec: Invalid value: {"MinAvailable":1,"Selector":null,"MaxUnavailable":"10%",'
            '"UnhealthyPodEvictionPolicy":null}: minAvailable and maxUnavailable cannot be both set'
        ],
    ),
    (
        "priority-too-high",
        priority_classes.validate_priority_class,
        {"metadata": {"name": "x"}, "value": 1_000_000_001},
        ["value: Forbidden: maximum allowed value of a user defined priority is 1000000000"],
    ),
    (
        "ingress-without-path-type",
        service_cidrs.validate_ingress,
        {
            "spec": {
                "rules": [
                    {
                        "http": {
                            "paths": [
                                {"path": "/", "backend": {"service": {"name": "s", "port": {"number": 1}}}}
                            ]
                        }
                    }
                ]
            }
        },
        ["spec.rules[0].http.paths[0].pathType: Required value: pathType must be specified"],
    ),
    (
        "network-policy-except-outside",
        service_cidrs.validate_network_policy,
        {
            "spec": {
                "ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["11.0.0.0/16"]}}]}],
            }
        },
        [
            'spec.ingress[0].from[0].ipBlock.except[0]: Invalid value: "11.0.0.0/16": must be a strict '
            "subset of "
            "`cidr`"
        ],
    ),
    (
        "endpoint-on-loopback",
        service_cidrs.validate_endpoint_slice,
        {"addressType": "IPv4", "endpoints": [{"addresses": ["127.0.0.1"]}]},
        [
            'endpoints[0].addresses[0]: Invalid value: "127.0.0.1": may not be in the loopback range '
            "(127.0.0.0/8, "
            "::1/128)"
        ],
    ),
]


@pytest.mark.parametrize(("check", "obj", "wanted"), [pytest.param(*case[1:], id=case[0]) for case in SIMPLE])
def test_miscellaneous_kinds_give_upstream_validation_errors(
    check: Callable[[Object], list[FieldError]], obj: Object, wanted: list[str]
) -> None:
    assert error_strings(check(obj)) == wanted
