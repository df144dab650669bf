"""Complete errors and warnings as upstream's server returned them: order, values and messages."""

from typing import Any

import pytest

from control_plane.api import pod_defaults as defaults
from control_plane.apiserver.registry.warnings import others
from control_plane.apiserver.registry.warnings import pods as pod_warnings
from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings

_SLICE = "resourceslices.resource.k8s.io"
_CAPACITY = "spec.devices[0].capacity"
_POLICY = f"{_CAPACITY}[c].requestPolicy"
_LONG = "x" * 300
_SUBDOMAIN = (
    "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must "
    "start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is "
    r"'[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"
)
_CHOICES = "`int`, `bool`, `string`, `version`, `ints`, `bools`, `strings`, `versions`"


def _device_with_request_policy(policy: dict[str, Any], value: str = "10") -> dict[str, Any]:
    """A device whose capacity is shared between ResourceClaims according to the request policy."""
    capacity = {"c": {"value": value, "requestPolicy": policy}}
    return {_CAPACITY: capacity, "spec.devices[0].allowMultipleAllocations": True}


REFUSED: list[tuple[str, str, dict[str, Any], list[str]]] = [
    ("a-service-without-a-name", "apiservices.apiregistration.k8s.io", {"metadata.name": ""}, []),
    (
        "a-webhook-port",
        "apiservices.apiregistration.k8s.io",
        {"spec.service": {"name": "s", "namespace": "n", "port": -1}},
        ["spec.service.port: Invalid value: -1: port is not valid: must be between 1 and 65535, inclusive"],
    ),
    (
        "an-empty-protocol",
        "endpointslices.discovery.k8s.io",
        {"ports": [{"name": "a", "protocol": ""}]},
        ['ports[0].protocol: Unsupported value: "": supported values: "SCTP", "TCP", "UDP"'],
    ),
    (
        "an-empty-binding-mode",
        "storageclasses.storage.k8s.io",
        {"volumeBindingMode": ""},
        [
            'volumeBindingMode: Unsupported value: "": supported values: "Immediate", "WaitForFirstConsumer"',
        ],
    ),
    (
        "an-attribute-without-a-value",
        _SLICE,
        {"spec.devices[0].attributes": {"a": {}}},
        [f'spec.devices[0].attributes[a]: Invalid value: "": must specify one of: {_CHOICES}'],
    ),
    (
        "more-rights-without-more-rights",
        "pods",
        {"spec.containers[0].securityContext": {"privileged": True, "allowPrivilegeEscalation": False}},
        [
            'spec.containers[0].securityContext: Invalid value: {"Capabilities":null,"Privileged":true,'
            '"SELinuxOptions":null,"WindowsOptions":null,"RunAsUser":null,"RunAsGroup":null,'
            '"RunAsNonRoot":null,"ReadOnlyRootFilesystem":null,"AllowPrivilegeEscalation":false,'
            '"ProcMount":null,"SeccompProfile":null,"AppArmorProfile":null}: cannot set '
            "`allowPrivilegeEscalation` to false and `privileged` to true",
        ],
    ),
    (
        "rules-without-a-policy",
        "pods",
        {"spec.initContainers": [{"name": "i", "image": "a:1", "restartPolicyRules": [{}]}]},
        [
            "spec.initContainers[0].restartPolicy: Required value: must specify restartPolicy when restart "
            "rules are used",
        ],
    ),
    (
        "two-values-of-an-attribute",
        _SLICE,
        {"spec.devices[0].attributes": {"a": {"int": 1, "version": "x"}}},
        [
            'spec.devices[0].attributes[a].version: Invalid value: "x": must be a string compatible with '
            "semver.org spec 2.0.0",
            'spec.devices[0].attributes[a]: Invalid value: "{int, version}": must specify exactly one of: '
            f"{_CHOICES}",
        ],
    ),
    (
        "a-policy-for-a-device-of-one-claim",
        _SLICE,
        {_CAPACITY: {"c": {"value": "1", "requestPolicy": {}}}},
        [f"{_POLICY}: Forbidden: allowMultipleAllocations must be true"],
    ),
    (
        "a-policy-without-a-default",
        _SLICE,
        _device_with_request_policy({"validValues": ["1"]}),
        [f"{_POLICY}.default: Required value: required when validValues is defined"],
    ),
    (
        "amounts-to-choose-from",
        _SLICE,
        _device_with_request_policy({"default": "3", "validValues": ["2", "1", "20", "1"]}),
        [
            f'{_POLICY}.validValues[1]: Invalid value: "1": values must be sorted in ascending order',
            f'{_POLICY}.validValues[3]: Invalid value: "1": values must be sorted in ascending order',
            f'{_POLICY}.validValues[2]: Invalid value: "20": option is larger than capacity value: 10',
            f'{_POLICY}.validValues[3]: Duplicate value: "1"',
            f'{_POLICY}.validValues: Invalid value: "3": default value is not valid '
            "according to the requestPolicy",
        ],
    ),
    (
        "a-range-of-amounts",
        _SLICE,
        _device_with_request_policy({"default": "1", "validRange": {"min": "2", "max": "12", "step": "3"}}),
        [
            f'{_POLICY}.validRange.default: Invalid value: "1": default is less than min: 2',
            f'{_POLICY}.validRange.max: Invalid value: "12": max is larger than capacity value: 10',
            f'{_POLICY}.validRange.step: Invalid value: "1": value is not a multiple of a '
            "given step (3) from (2)",
            f'{_POLICY}.validRange.step: Invalid value: "12": value is not a multiple of a '
            "given step (3) from (2)",
        ],
    ),
    (
        "fractions-that-cannot-be-counted",
        _SLICE,
        _device_with_request_policy({"default": "1", "validRange": {"min": "1", "step": "100u"}}),
        [
            f'{_POLICY}.validRange.step: Invalid value: "100u": value cannot be represented as a milli value',
        ],
    ),
    (
        "a-range-that-is-right",
        _SLICE,
        _device_with_request_policy({"default": "4", "validRange": {"min": "1", "step": "3"}}),
        [],
    ),
    (
        "a-driver-with-a-long-name",
        "volumeattachments.storage.k8s.io",
        {"spec.attacher": _LONG},
        [
            f'spec.attacher: Invalid value: "{_LONG}": must be no more than 253 bytes',
            "spec.attacher: Too long: may not be more than 63 characters",
        ],
    ),
    (
        "a-driver-with-a-long-name-that-no-type-declares",
        _SLICE,
        {"spec.driver": _LONG},
        [
            "spec.driver: Too long: may not be more than 63 bytes",
            f'spec.driver: Invalid value: "{_LONG}": must be no more than 253 characters',
        ],
    ),
    (
        "a-long-handler",
        "runtimeclasses.node.k8s.io",
        {"handler": _LONG},
        [f'handler: Invalid value: "{_LONG}": must be no more than 63 bytes'],
    ),
    (
        "a-selector-of-a-schedules-jobs",
        "cronjobs.batch",
        {"spec.jobTemplate.spec.selector": {"matchExpressions": [], "matchLabels": {"a": "b"}}},
        [
            'spec.jobTemplate.spec.selector: Invalid value: {"matchLabels":{"a":"b"}}: `selector` will be '
            "auto-generated",
        ],
    ),
    (
        "a-blank-message-of-a-policy",
        "validatingadmissionpolicies.admissionregistration.k8s.io",
        {"spec.validations[0].message": " "},
        ['spec.validations[0].message: Invalid value: " ": must be non-empty if specified'],
    ),
    (
        "less-than-no-storage",
        "persistentvolumes",
        {"spec.capacity": {"storage": "-1500m"}},
        [
            "spec.capacity[storage]: Invalid value: -2: must be a valid resource quantity",
            'spec.capacity[storage]: Invalid value: "-1500m": must be greater than zero',
        ],
    ),
    (
        "a-path-of-two-bytes",
        "validatingwebhookconfigurations.admissionregistration.k8s.io",
        {"webhooks[0].clientConfig": {"service": {"name": "s", "namespace": "n", "path": "é"}}},
        [
            "webhooks[0].clientConfig.service.path: Invalid value: \"é\": must start with a '/'",
            'webhooks[0].clientConfig.service.path: Invalid value: "é": segment[0]: ' + _SUBDOMAIN,
        ],
    ),
    (
        "a-priority-level-of-no-known-type",
        "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io",
        {
            "spec.type": "a",
            "spec.limited.limitResponse": {"type": "b", "queuing": {"queues": 1}},
            "spec.exempt": {},
        },
        [
            'spec.type: Unsupported value: "a": supported values: "Exempt", "Limited"',
            "spec.exempt: Forbidden",
            "spec.limited: Forbidden",
            "spec.limited.limitResponse.queuing: Forbidden",
        ],
    ),
]


@pytest.mark.parametrize(
    ("name", "changes", "wanted"), [pytest.param(*row[1:], id=row[0]) for row in REFUSED]
)
def test_create_validation_errors_match_upstream_exactly(
    name: str, changes: dict[str, Any], wanted: list[str]
) -> None:
    assert error_strings(strategy_of(name).validate(valid_object(name, changes))) == wanted


def test_stateful_set_update_reports_claim_templates_only_as_immutable() -> None:
    """volumeClaimTemplates are immutable, and that is the only error reported."""
    new = valid_object(
        "statefulsets.apps", {"spec.volumeClaimTemplates": [{"metadata": {"name": "d"}, "spec": {}}]}
    )
    messages = error_strings(
        strategy_of("statefulsets.apps").validate_update(new, valid_object("statefulsets.apps"))
    )
    assert [text.partition(":")[0] for text in messages] == ["spec.volumeClaimTemplates"]


def test_pod_resource_claim_errors_come_before_container_errors() -> None:
    changes = {"spec.resourceClaims": [{"name": "B"}], "spec.containers[0].name": "A"}
    messages = error_strings(strategy_of("pods").validate(valid_object("pods", changes)))
    assert [text.partition(":")[0] for text in messages] == [
        "spec.resourceClaims[0].name",
        "spec.resourceClaims[0]",
        "spec.containers[0].name",
    ]


def test_duplicate_container_port_name_gets_warning() -> None:
    containers = [
        {"name": "a", "ports": [{"name": "http", "containerPort": 1, "protocol": "TCP"}]},
        {"name": "b", "ports": [{"name": "http", "containerPort": 2, "protocol": "TCP"}]},
    ]
    first = "spec.containers[0].ports[0]"
    pod = {"metadata": {"name": "p"}, "spec": {"containers": containers}}
    assert pod_warnings.pod_warnings(pod, None) == [
        f'spec.containers[1].ports[0]: duplicate port name "http" with {first}, services and probes that '
        f"select ports by name will use {first}"
    ]


def test_declarative_validation_errors_come_after_handwritten_ones() -> None:
    changes = {"spec.schedule": "", "spec.jobTemplate.spec.template.spec.restartPolicy": "Always"}
    messages = error_strings(strategy_of("cronjobs.batch").validate(valid_object("cronjobs.batch", changes)))
    assert [text.partition(":")[0] for text in messages] == [
        "spec.jobTemplate.spec.template.spec.restartPolicy",
        "spec.schedule",
    ]


def test_empty_topology_spread_node_taints_policy_is_unsupported() -> None:
    constraint = {"topologyKey": "z", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
    pod = valid_object("pods", {"spec.topologySpreadConstraints": [{**constraint, "nodeTaintsPolicy": ""}]})
    defaults.default_pod(pod)
    assert error_strings(strategy_of("pods").validate(pod)) == [
        'spec.topologySpreadConstraints[0].nodeTaintsPolicy: Unsupported value: "": supported values: '
        '"Honor", "Ignore"'
    ]


def test_every_source_of_a_volume_gets_its_defaults() -> None:
    volume: dict[str, Any] = {"name": "v", "azureDisk": {"diskName": "d"}, "configMap": {"name": "c"}}
    defaults.default_volume(volume)
    assert (volume["azureDisk"]["kind"], volume["configMap"]["defaultMode"]) == ("Shared", 420)


@pytest.mark.parametrize(
    ("image", "policy"),
    [("a" * 247, "Always"), ("a" * 248, "IfNotPresent"), ("r.io:5000/" + "a" * 255, "Always")],
)
def test_too_long_image_repository_does_not_imply_latest_tag(image: str, policy: str) -> None:
    assert defaults.default_pull_policy(image) == policy


def test_extended_resource_claim_status_must_match_container_requests() -> None:
    old = valid_object("pods")
    name = old["spec"]["containers"][0]["name"]
    mappings = [
        {"containerName": "other", "resourceName": "a.b/c", "requestName": "r"},
        {"containerName": name, "resourceName": "a.b/c", "requestName": "r"},
    ]
    new = valid_object("pods", {"status.extendedResourceClaimStatus": {"requestMappings": mappings}})
    path = "status.extendedResourceClaimStatus"
    assert [
        text.partition(":")[0] for text in error_strings(strategy_of("pods").validate_status(new, old))
    ] == [
        f"{path}.requestMappings[0].containerName",
        f"{path}.requestMappings[1].resourceName",
        f"{path}.resourceClaimName",
    ]
    empty_status = valid_object("pods", {"status.extendedResourceClaimStatus": {}})
    assert error_strings(strategy_of("pods").validate_status(empty_status, old)) == [
        f"{path}.requestMappings: Required value: at least one request mapping is required",
        f"{path}.resourceClaimName: Required value",
    ]


def test_pod_status_with_empty_pod_ips_entry_is_rejected() -> None:
    messages = error_strings(
        strategy_of("pods").validate_status(
            valid_object("pods", {"status.podIPs": [{}]}), valid_object("pods")
        )
    )
    assert messages[1:] == [
        'status.podIPs: Invalid value: [{"IP":""}]: podIP and podIPs must either both be set or both be unset'
    ]


def test_duplicate_node_address_error_uses_go_field_names() -> None:
    new = valid_object("nodes", {"status.addresses": [{"address": "192.0.2.1", "type": "InternalIP"}] * 2})
    assert error_strings(strategy_of("nodes").validate_status(new, valid_object("nodes"))) == [
        'status.addresses[1]: Duplicate value: {"Type":"InternalIP","Address":"192.0.2.1"}'
    ]


def test_replication_controller_name_length_is_counted_in_bytes() -> None:
    assert strategy_of("replicationcontrollers").check_name(_LONG, False) == [
        "must be no more than 253 bytes"
    ]


def test_uppercase_resource_slice_driver_name_gets_warning() -> None:
    warnings = others.WARNINGS_BY_RESOURCE["resource.k8s.io", "resourceslices"]
    assert warnings(valid_object(_SLICE), None) == []
    assert warnings(valid_object(_SLICE, {"spec.driver": "GPU.a.b"}), None) == [
        'spec.driver: driver names should be lowercase; "GPU.a.b" contains uppercase characters'
    ]
