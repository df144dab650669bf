"""Pod validation on create, update and status update matches upstream."""

from typing import Any

import pytest

from control_plane.apiserver.registry.validation import pod_updates, pods
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings, valid_pod

C = "spec.containers[0]"
WINDOWS = {"spec.os": {"name": "windows"}}
NOT_WINDOWS = "Forbidden: cannot be set for a windows pod"
PROFILE = {"type": "Localhost", "localhostProfile": "p.json"}


@pytest.mark.parametrize(
    ("changes", "wanted"),
    [
        pytest.param({"spec.imagePullSecrets": [{}]}, [], id="an-empty-pull-secret-is-only-warned-of"),
        pytest.param({"spec.terminationGracePeriodSeconds": -1}, [], id="a-negative-grace-period-too"),
        pytest.param(
            {"spec.shareProcessNamespace": True, "spec.hostPID": True},
            [
                "spec.shareProcessNamespace: Invalid value: true: ShareProcessNamespace and "
                "HostPID "
                "cannot both be enabled"
            ],
            id="shared-process-namespaces",
        ),
        pytest.param(
            {"spec.hostNetwork": True, "spec.securityContext.sysctls": [{"name": "net.ipv4.tcp_syncookies"}]},
            [
                'spec.securityContext.sysctls[0].name: Invalid value: "net.ipv4.tcp_syncookies": may not be '
                "specified "
                "when 'hostNetwork' is true"
            ],
            id="sysctls-of-the-hosts-network",
        ),
        pytest.param(
            {"spec.hostIPC": True, "spec.securityContext.sysctls": [{"name": "kernel/shm_rmid_forced"}]},
            [
                'spec.securityContext.sysctls[0].name: Invalid value: "kernel/shm_rmid_forced": may not be '
                "specified "
                "when 'hostIPC' is true"
            ],
            id="sysctls-of-the-hosts-ipc",
        ),
        pytest.param(
            {f"{C}.securityContext": {"seccompProfile": {"type": ""}}},
            [
                f"{C}.securityContext.seccompProfile.type: Required value: type is required when "
                f"seccompProfile is "
                "set"
            ],
            id="seccomp-without-a-type",
        ),
        pytest.param(
            {f"{C}.securityContext": {"appArmorProfile": {"type": "Localhost", "localhostProfile": " x"}}},
            [
                f'{C}.securityContext.appArmorProfile.localhostProfile: Invalid value: " x": must not be '
                f"padded with "
                "whitespace"
            ],
            id="padded-apparmor-profile",
        ),
        pytest.param(
            {"metadata.annotations": {"container.apparmor.security.beta.kubernetes.io/x": "odd"}},
            [
                'metadata.annotations[container.apparmor.security.beta.kubernetes.io/x]: Invalid value: "x": '
                "container "
                "not found",
                "metadata.annotations[container.apparmor.security.beta.kubernetes.io/x]: Invalid value: "
                '"odd": invalid '
                'AppArmor profile name: "odd"',
            ],
            id="apparmor-annotation",
        ),
        pytest.param(
            {
                f"{C}.env": [
                    {
                        "name": "N",
                        "valueFrom": {"fieldRef": {"apiVersion": "10", "fieldPath": "metadata.name"}},
                    }
                ]
            },
            [
                f'{C}.env[0].valueFrom.fieldRef.fieldPath: Invalid value: "metadata.name": error converting '
                "fieldPath: unsupported pod version: 10"
            ],
            id="field-of-another-version",
        ),
        pytest.param(
            {
                "metadata.annotations": {"container.apparmor.security.beta.kubernetes.io/c": "unconfined"},
                f"{C}.securityContext": {"appArmorProfile": PROFILE},
            },
            [
                f"{C}.securityContext.appArmorProfile.type: Forbidden: apparmor type in annotation and field "
                f"must "
                "match"
            ],
            id="apparmor-annotation-and-field",
        ),
        pytest.param(
            {
                "metadata.annotations": {"seccomp.security.alpha.kubernetes.io/pod": "localhost/q.json"},
                "spec.securityContext.seccompProfile": PROFILE,
            },
            [
                "spec.securityContext.seccompProfile.localhostProfile: Forbidden: seccomp profile in "
                "annotation and "
                "field must match"
            ],
            id="seccomp-annotation-and-field",
        ),
        pytest.param(
            {"metadata.annotations": {"kubernetes.io/config.mirror": "h"}},
            [
                'metadata.annotations[kubernetes.io/config.mirror]: Invalid value: "h": must set '
                "spec.nodeName if "
                "mirror pod annotation is set"
            ],
            id="mirror-without-a-node",
        ),
        pytest.param(
            {"metadata.annotations": {"controller.kubernetes.io/pod-deletion-cost": "+7"}},
            [
                'metadata.annotations[controller.kubernetes.io/pod-deletion-cost]: Invalid value: "+7": must '
                "be a "
                "32bit integer"
            ],
            id="deletion-cost",
        ),
        pytest.param(
            {
                **WINDOWS,
                "spec.hostPID": True,
                "spec.securityContext.fsGroup": 1,
                f"{C}.securityContext": {"privileged": False},
            },
            [
                f"spec.securityContext.fsGroup: {NOT_WINDOWS}",
                f"spec.hostPID: {NOT_WINDOWS}",
                f"{C}.securityContext.privileged: {NOT_WINDOWS}",
            ],
            id="linux-fields-in-a-windows-pod",
        ),
        pytest.param(
            {"spec.os": {"name": "linux"}, "spec.securityContext.windowsOptions": {"runAsUserName": "x"}},
            ["spec.securityContext.windowsOptions: Forbidden: windows options cannot be set for a linux pod"],
            id="windows-options-in-a-linux-pod",
        ),
        pytest.param({"spec.os": {"name": ""}}, ["spec.os.name: Required value"], id="no-os"),
        pytest.param(
            {
                "spec.resourceClaims": [{"name": "a", "resourceClaimName": "x"}, {"name": "a"}],
                f"{C}.resources.claims": [{"name": "a"}, {"name": "a"}, {"name": "b"}],
            },
            [
                'spec.resourceClaims[1].name: Duplicate value: "a"',
                'spec.resourceClaims[1]: Invalid value: {"Name":"a","ResourceClaimName":null,'
                '"ResourceClaimTemplateName":null}: must specify one of: `resourceClaimName`, '
                "`resourceClaimTemplateName`",
                f'{C}.resources.claims[1]: Duplicate value: "a"',
                f'{C}.resources.claims[2]: Not found: "b": must be one of the names in '
                f"pod.spec.resourceClaims: a",
            ],
            id="resource-claims",
        ),
        pytest.param(
            {"spec.resources": {"requests": {"cpu": "500m"}, "limits": {"cpu": "1"}}},
            [
                'spec.resources.requests[cpu]: Invalid value: "500m": must be greater than or equal to '
                "aggregate "
                "container requests of 1",
                'spec.resources.containers[0][cpu].limits: Invalid value: "2": must be less than or equal to '
                "pod limits of 1",
            ],
            id="resources-of-the-pod",
        ),
        pytest.param(
            {
                "spec.containers[1].resources": {
                    "limits": {"hugepages-2Mi": "3Mi"},
                    "requests": {"hugepages-2Mi": "3Mi"},
                }
            },
            [
                f'spec.containers[1].resources.{field}[hugepages-2Mi]: Invalid value: "3Mi": 3Mi is not '
                "positive integer multiple of hugepages-2Mi"
                for field in ("limits", "requests")
            ]
            + ["spec.containers[1].resources: Forbidden: HugePages require cpu or memory"],
            id="huge-pages",
        ),
        pytest.param(
            {
                f"{C}.resizePolicy": [
                    {"resourceName": "cpu", "restartPolicy": "Never"},
                    {"resourceName": "cpu", "restartPolicy": "NotRequired"},
                ]
            },
            [
                f'{C}.resizePolicy: Unsupported value: "Never": supported values: "NotRequired", '
                f'"RestartContainer"',
                f'{C}.resizePolicy[1]: Duplicate value: "cpu"',
            ],
            id="resize-policy",
        ),
        pytest.param(
            {
                "spec.restartPolicy": "Never",
                f"{C}.resizePolicy": [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}],
            },
            [
                f"{C}.resizePolicy: Invalid value: \"RestartContainer\": must be 'NotRequired' when pod "
                "`restartPolicy` is 'Never'"
            ],
            id="resize-restart-of-a-pod-that-never-does",
        ),
        pytest.param(
            {
                f"{C}.restartPolicy": "Never",
                f"{C}.restartPolicyRules": [
                    {"action": "Stop"},
                    {"action": "Restart", "exitCodes": {"operator": "Is", "values": [0] * 256}},
                ],
            },
            [
                f'{C}.restartPolicyRules[0].action: Unsupported value: "Stop": supported values: "Restart", '
                '"RestartAllContainers"',
                f"{C}.restartPolicyRules[0].exitCodes: Required value: must be specified",
                f'{C}.restartPolicyRules[1].exitCodes.operator: Unsupported value: "Is": supported values: '
                '"In", "NotIn"',
                f"{C}.restartPolicyRules[1].exitCodes.values: Too many: 256: must have at most 255 items",
            ],
            id="restart-rules",
        ),
        pytest.param(
            {
                "spec.affinity": {
                    "nodeAffinity": {
                        "preferredDuringSchedulingIgnoredDuringExecution": [
                            {
                                "weight": 1,
                                "preference": {
                                    "matchExpressions": [
                                        {
                                            "key": "a",
                                            "operator": "In",
                                            "values": ["free text, as it is"],
                                        }
                                    ]
                                },
                            }
                        ]
                    }
                }
            },
            [],
            id="preferred-nodes-by-any-text",
        ),
        pytest.param(
            {f"{C}.envFrom": [{}]},
            [f'{C}.envFrom: Invalid value: "": must specify one of: `configMapRef` or `secretRef`'],
            id="environment-from-nowhere",
        ),
    ],
)
def test_new_pod_validation_matches_upstream_messages(changes: dict[str, Any], wanted: list[str]) -> None:
    assert error_strings(pods.validate_pod(valid_pod(changes))) == wanted


# ---- updates

GATED = {"spec.schedulingGates": [{"name": "g"}]}
NODE_AFFINITY = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution"


def _affinity(*values: str) -> dict[str, Any]:
    terms = [{"matchExpressions": [{"key": "a", "operator": "In", "values": [value]}]} for value in values]
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}


@pytest.mark.parametrize(
    ("before", "after", "wanted"),
    [
        pytest.param({}, {"spec.containers[0].image": "app:2"}, [], id="image"),
        pytest.param(
            {},
            {"spec.initContainers": []},
            ["spec.initContainers: Forbidden: pod updates may not add or remove containers"],
            id="containers",
        ),
        pytest.param(
            {"spec.terminationGracePeriodSeconds": -5},
            {"spec.terminationGracePeriodSeconds": 1},
            [],
            id="negative-grace-period-is-mended",
        ),
        pytest.param(
            {"metadata.annotations": {"kubernetes.io/config.mirror": "a"}, "spec.nodeName": "n"},
            {"spec.nodeName": "n"},
            [
                "metadata.annotations[kubernetes.io/config.mirror]: Forbidden: may not remove or update "
                "mirror pod "
                "annotation"
            ],
            id="mirror-pods-stay-mirrors",
        ),
        pytest.param(
            {},
            {"metadata.annotations": {"container.apparmor.security.beta.kubernetes.io/c": "unconfined"}},
            [
                "metadata.annotations[container.apparmor.security.beta.kubernetes.io/c]: Forbidden: may "
                "not add "
                "AppArmor annotations"
            ],
            id="apparmor-annotations-are-fixed",
        ),
        pytest.param(GATED, {"spec.nodeSelector": {"a": "b"}}, [], id="gates-go-and-the-selector-narrows"),
        pytest.param(
            {**GATED, "spec.nodeSelector": {"a": "b"}},
            {"spec.nodeSelector": {"a": "c"}},
            [
                'spec.nodeSelector: Invalid value: {"a":"c"}: only additions to spec.nodeSelector are '
                "allowed "
                "(no "
                "mutations or deletions)"
            ],
            id="selector-of-a-gated-pod",
        ),
        pytest.param(GATED, {"spec.affinity": _affinity("x")}, [], id="affinity-of-a-gated-pod"),
        pytest.param(
            {**GATED, "spec.affinity": _affinity("x")},
            {"spec.affinity": _affinity("x", "y")},
            [f"{NODE_AFFINITY}.nodeSelectorTerms: Invalid value: "],
            id="more-alternatives-are-wider",
        ),
        pytest.param(
            {},
            {"spec.affinity": _affinity("x")},
            ["spec: Forbidden: pod updates may not change fields other than"],
            id="affinity-of-a-free-pod",
        ),
    ],
)
def test_pod_update_allows_only_upstream_mutable_fields(
    before: dict[str, Any], after: dict[str, Any], wanted: list[str]
) -> None:
    messages = error_strings(pod_updates.validate_pod_update(valid_pod(after), valid_pod(before)))
    assert len(messages) == len(wanted)
    for text, start in zip(messages, wanted, strict=True):
        assert text.startswith(start)


TERMINATED = {"name": "c", "state": {"terminated": {"exitCode": 1}}}
RUNNING = {"name": "c", "state": {"running": {}}}
HEALTH = "status.initContainerStatuses[0].allocatedResourcesStatus[0].resources"
DEVICES = {
    "name": "example.com/gpu",
    "resources": [
        {"resourceID": "a", "health": "Odd"},
        {"resourceID": "a", "health": "Healthy", "message": ""},
    ],
}


@pytest.mark.parametrize(
    ("before", "after", "wanted"),
    [
        pytest.param(
            {"spec.restartPolicy": "Never", "status.containerStatuses": [TERMINATED]},
            {"status.containerStatuses": [RUNNING]},
            ["status.containerStatuses[0].state: Forbidden: may not be transitioned to non-terminated state"],
            id="never-comes-back",
        ),
        pytest.param(
            {
                "spec.restartPolicy": "Never",
                "spec.containers[1].restartPolicyRules": [{"action": "RestartAllContainers"}],
                "status.containerStatuses": [TERMINATED],
            },
            {
                "spec.containers[1].restartPolicyRules": [{"action": "RestartAllContainers"}],
                "status.containerStatuses": [RUNNING],
            },
            [],
            id="unless-another-restarts-all",
        ),
        pytest.param(
            {"spec.restartPolicy": "OnFailure", "status.containerStatuses": [TERMINATED]},
            {"status.containerStatuses": [RUNNING]},
            [],
            id="comes-back-after-a-failure",
        ),
        pytest.param(
            {"status.ephemeralContainerStatuses": [TERMINATED]},
            {"status.ephemeralContainerStatuses": [RUNNING]},
            [
                "status.ephemeralContainerStatuses[0].state: Forbidden: may not be transitioned to "
                "non-terminated "
                "state"
            ],
            id="ephemeral-ones-never-do",
        ),
        pytest.param(
            {},
            {"status.initContainerStatuses": [{"name": "i", "allocatedResourcesStatus": [DEVICES]}]},
            [
                f'{HEALTH}[0].health: Unsupported value: "Odd": supported values: '
                '"Healthy", "Unhealthy", "Unknown"',
                f"{HEALTH}[1].message: Required value: must be non-empty if specified",
                f'{HEALTH}[1].resourceID: Duplicate value: "a"',
            ],
            id="health-of-devices",
        ),
        pytest.param(
            {"status.qosClass": "Burstable"},
            {"status.qosClass": "Guaranteed"},
            ['status.qosClass: Invalid value: "Guaranteed": field is immutable'],
            id="qos",
        ),
        pytest.param(
            {},
            {"status.podIPs": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]},
            [
                'status.podIPs: Invalid value: [{"IP":"10.0.0.1"},{"IP":"10.0.0.2"}]: may specify no more '
                "than one IP "
                "for each IP family"
            ],
            id="two-of-a-family",
        ),
        pytest.param(
            {},
            {"status.hostIP": "1.2.3.4", "status.hostIPs": [{"ip": "1.2.3.5"}]},
            ['status.hostIPs[0].ip: Invalid value: "1.2.3.5": must be equal to `hostIP`'],
            id="host-addresses",
        ),
        pytest.param(
            {},
            {"status.resourceClaimStatuses": [{"name": "a"}]},
            [
                'status.resourceClaimStatuses[0].name: Invalid value: "a": must match the name of an entry '
                "in "
                "`spec.resourceClaims`"
            ],
            id="claims",
        ),
    ],
)
def test_pod_status_update_is_validated_against_old_status(
    before: dict[str, Any], after: dict[str, Any], wanted: list[str]
) -> None:
    assert (
        error_strings(pod_updates.validate_pod_status_update(valid_pod(after), valid_pod(before))) == wanted
    )


@pytest.mark.parametrize(
    ("annotation", "valid"),
    [
        ('[{"key": 1}]', False),
        ('[{"key": "a", "value": true}]', False),
        ('[{"key": "a", "operator": "Gt", "value": 1}]', False),
        ('[{"key": "a", "effect": ["NoExecute"]}]', False),
        ('[{"key": "a", "value": false}]', False),
        ('[{"KEY": "a", "value": null}]', True),
    ],
)
def test_tolerations_annotation_field_types_are_validated(annotation: str, valid: bool) -> None:
    obj = valid_pod({"metadata.annotations": {"scheduler.alpha.kubernetes.io/tolerations": annotation}})
    assert [error.field for error in pods.validate_pod(obj)] == ([] if valid else ["metadata.annotations"])
