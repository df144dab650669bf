"""Pod resize: what may change, and what is accepted with a warning."""

from typing import Any

import pytest

from control_plane.api import qos
from control_plane.apiserver.registry.validation import pod_resize
from control_plane.apiserver.registry.warnings import pods as warnings
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings, valid_pod

C = "spec.containers[0]"
WINDOWS = {"spec.os": {"name": "windows"}}
RUNNING = {"name": "c", "state": {"running": {}}}
RESTART = {"resourceName": "cpu", "restartPolicy": "RestartContainer"}


# ---- resize


@pytest.mark.parametrize(
    ("before", "after", "wanted"),
    [
        pytest.param({}, {f"{C}.resources.requests.cpu": "1500m"}, [], id="more-cpu"),
        pytest.param(
            {f"{C}.resources.limits.memory": "1Gi"},
            {f"{C}.resources.limits.memory": "512Mi"},
            [],
            id="less-memory",
        ),
        pytest.param(
            {},
            {f"{C}.resources.limits": {}},
            [f"{C}.resources.limits: Forbidden: resource limits cannot be removed"],
            id="limits-stay",
        ),
        pytest.param(
            {},
            {f"{C}.resources.limits.ephemeral-storage": "1Gi"},
            ["spec: Forbidden: only cpu and memory resources are mutable"],
            id="storage",
        ),
        pytest.param(
            {},
            {f"{C}.resizePolicy": [{"resourceName": "cpu", "restartPolicy": "NotRequired"}]},
            ["spec: Forbidden: only cpu and memory resources are mutable"],
            id="policy",
        ),
        pytest.param(
            {},
            {"spec.initContainers[0].resources": {"requests": {"cpu": "1"}}},
            [],
            id="init-container",
        ),
        pytest.param(
            {"spec.initContainers[0].resizePolicy": [RESTART]},
            {
                "spec.initContainers[0].resizePolicy": [RESTART],
                "spec.initContainers[0].resources": {"requests": {"cpu": "1"}},
            },
            [
                "spec.initContainers[0]: Forbidden: non-sidecar init containers with a resize policy of "
                "RestartContainer cannot be resized"
            ],
            id="init-container-that-would-restart",
        ),
        pytest.param(
            {},
            {"spec.initContainers[0].resources": {"requests": {"ephemeral-storage": "1Gi"}}},
            [
                "spec.initContainers[0]: Forbidden: only cpu and memory resources for init or sidecar "
                "containers are mutable"
            ],
            id="init-container-storage",
        ),
        pytest.param(
            {},
            {"spec.containers[1].name": "e"},
            ["spec.containers[1].name: Forbidden: containers may not be renamed or reordered on resize"],
            id="renamed",
        ),
        pytest.param(
            {"status.containerStatuses": [RUNNING]},
            {f"{C}.resources.requests.cpu": "1500m"},
            ["spec: Forbidden: Pod running on node without support for resize"],
            id="old-kubelet",
        ),
        pytest.param(
            {**WINDOWS},
            {**WINDOWS, f"{C}.resources.requests.cpu": "1500m"},
            ["[]: Forbidden: windows pods cannot be resized"],
            id="windows",
        ),
    ],
)
def test_pod_resize_may_change_only_cpu_and_memory(
    before: dict[str, Any], after: dict[str, Any], wanted: list[str]
) -> None:
    new, old = valid_pod({**before, **after}), valid_pod(before)
    classes = [qos.class_of_pod_spec(obj["spec"]) for obj in (new, old)]
    assert error_strings(pod_resize.validate_pod_resize(new, old, classes[0], classes[1])) == wanted


def test_pod_resize_cannot_change_qos_class() -> None:
    extra_container: dict[str, Any] = {"spec.containers[1]": {"name": "d", "image": "i", "resources": {}}}
    guaranteed = {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1", "memory": "1Gi"}}
    for path in (C, "spec.containers[1]", "spec.initContainers[0]"):
        extra_container[f"{path}.resources"] = guaranteed
    new, old = (
        valid_pod({**extra_container, f"{C}.resources.requests.cpu": "500m"}),
        valid_pod(extra_container),
    )
    classes = [qos.class_of_pod_spec(obj["spec"]) for obj in (new, old)]
    assert classes == ["Burstable", "Guaranteed"]
    assert (
        'spec: Invalid value: "Guaranteed": Pod QOS Class may not change as a result of resizing'
        in error_strings(pod_resize.validate_pod_resize(new, old, *classes))
    )


# ---- warnings

_TERM = {"topologyKey": "kubernetes.io/hostname"}


@pytest.mark.parametrize(
    ("changes", "wanted"),
    [
        pytest.param({}, [], id="nothing"),
        pytest.param(
            {"metadata.name": "a.b"},
            [
                "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; "
                "a DNS "
                "label is recommended: [must not contain dots]"
            ],
            id="name",
        ),
        pytest.param(
            {"spec.nodeSelector": {"beta.kubernetes.io/os": "linux"}},
            [
                'spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" '
                "instead"
            ],
            id="node-label",
        ),
        pytest.param(
            {
                "spec.topologySpreadConstraints": [
                    {"topologyKey": "failure-domain.beta.kubernetes.io/zone", "maxSkew": 1}
                ]
            },
            [
                "spec.topologySpreadConstraints[0].topologyKey: deprecated since v1.17; use "
                '"topology.kubernetes.io/zone" instead',
                "spec.topologySpreadConstraints[0].labelSelector: a null labelSelector results in matching "
                "no "
                "pod",
            ],
            id="spread",
        ),
        pytest.param(
            {
                "spec.affinity": {
                    "podAntiAffinity": {
                        "preferredDuringSchedulingIgnoredDuringExecution": [
                            {"weight": 1, "podAffinityTerm": _TERM}
                        ]
                    }
                }
            },
            [
                "spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm."
                "labelSelector: a null labelSelector results in matching no pod"
            ],
            id="affinity",
        ),
        pytest.param(
            {
                "metadata.annotations": {
                    "scheduler.alpha.kubernetes.io/critical-pod": "",
                    "seccomp.security.alpha.kubernetes.io/pod": "x",
                }
            },
            [
                "metadata.annotations[scheduler.alpha.kubernetes.io/critical-pod]: non-functional in v1.16+; "
                "use the "
                '"priorityClassName" field instead',
                "metadata.annotations[seccomp.security.alpha.kubernetes.io/pod]: non-functional in v1.27+; "
                "use the "
                '"seccompProfile" field instead',
            ],
            id="annotations",
        ),
        pytest.param(
            {"spec.volumes": [{"name": "v", "gitRepo": {"repository": "r"}}, {"name": "w", "rbd": {}}]},
            [
                "spec.volumes[0].gitRepo: deprecated in v1.11, and disabled by default in v1.33+",
                "spec.volumes[1].rbd: deprecated in v1.28, non-functional in v1.31+",
            ],
            id="volumes",
        ),
        pytest.param(
            {
                "spec.imagePullSecrets": [{"name": "a"}, {"name": "a"}, {}],
                "spec.hostAliases": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.1"}],
            },
            [
                'spec.hostAliases[1].ip: duplicate ip "10.0.0.1"',
                'spec.imagePullSecrets[1].name: duplicate name "a"',
                'spec.imagePullSecrets[2].name: invalid empty name ""',
            ],
            id="twice",
        ),
        pytest.param(
            {f"{C}.resources": {"requests": {"memory": "1500m"}}, "spec.overhead": {"memory": "100m"}},
            [
                'spec.overhead[memory]: fractional byte value "100m" is invalid, must be an integer',
                f'{C}.resources.requests[memory]: fractional byte value "1500m" is invalid, must be an '
                f"integer",
            ],
            id="fractions-of-bytes",
        ),
        pytest.param(
            {
                f"{C}.env": [
                    {"name": "A", "value": "1"},
                    {"name": "A", "value": "$(A)2"},
                    {"name": "A", "value": "3"},
                ]
            },
            [f'{C}.env[2]: hides previous definition of "A", which may be dropped when using apply'],
            id="environment",
        ),
        pytest.param(
            {
                f"{C}.ports": [{"containerPort": 80, "protocol": "TCP"}],
                "spec.containers[1].ports": [
                    {"containerPort": 80, "protocol": "TCP"},
                    {"containerPort": 80, "protocol": "TCP", "hostPort": 8080},
                ],
            },
            [
                f"spec.containers[1].ports[0]: duplicate port definition with {C}.ports[0]",
                f"spec.containers[1].ports[1]: overlapping port definition with {C}.ports[0]",
                "spec.containers[1].ports[1]: overlapping port definition with spec.containers[1].ports[0]",
            ],
            id="ports",
        ),
        pytest.param(
            {"spec.terminationGracePeriodSeconds": -1},
            [
                "spec.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be "
                "treated as "
                "1"
            ],
            id="grace-period",
        ),
        pytest.param(
            {"spec.dnsConfig": {"nameservers": ["2001:DB8::1"]}},
            [
                'spec.dnsConfig.nameservers[0]: IPv6 address "2001:DB8::1" should be in RFC 5952 canonical '
                "format "
                '("2001:db8::1")'
            ],
            id="address",
        ),
    ],
)
def test_pod_create_warns_about_probable_mistakes(changes: dict[str, Any], wanted: list[str]) -> None:
    new = valid_pod(changes)
    assert warnings.pod_warnings(new, None) == wanted
    assert warnings.pod_warnings(new, new) == []


def test_pod_template_warnings_include_template_field_path() -> None:
    template = {"spec": {"containers": [], "nodeSelector": {"beta.kubernetes.io/arch": "arm"}}}
    assert list(warnings.template_warnings(template, "spec.template")) == [
        "spec.template.spec.nodeSelector[beta.kubernetes.io/arch]: deprecated since v1.14; use "
        '"kubernetes.io/arch" instead'
    ]
