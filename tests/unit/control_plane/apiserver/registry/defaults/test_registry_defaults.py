"""Defaults are upstream's values, and filling them in twice changes nothing."""

import copy
from collections.abc import Callable

import pytest

from control_plane.api import pod_defaults
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import core, others, workloads

CONTAINER = {
    "imagePullPolicy": "IfNotPresent",
    "terminationMessagePath": "/dev/termination-log",
    "terminationMessagePolicy": "File",
    "resources": {},
}
POD_SPEC = {
    "dnsPolicy": "ClusterFirst",
    "restartPolicy": "Always",
    "securityContext": {},
    "terminationGracePeriodSeconds": 30,
    "schedulerName": "default-scheduler",
}


def test_pod_gets_upstreams_defaults() -> None:
    pod: Object = {
        "spec": {"containers": [{"name": "c", "image": "app:1", "ports": [{"containerPort": 80}]}]}
    }
    pod_defaults.default_pod(pod)
    container = {
        "name": "c",
        "image": "app:1",
        "ports": [{"containerPort": 80, "protocol": "TCP"}],
        **CONTAINER,
    }
    assert pod["spec"] == {"containers": [container], **POD_SPEC, "enableServiceLinks": True}


def test_pod_templates_do_not_get_pod_only_defaults() -> None:
    limits = {"limits": {"cpu": "1"}}
    deployment: Object = {
        "spec": {"template": {"spec": {"containers": [{"name": "c", "image": "a:1", "resources": limits}]}}}
    }
    workloads.default_deployment(deployment)
    spec = deployment["spec"]["template"]["spec"]
    assert "enableServiceLinks" not in spec
    assert spec["containers"][0]["resources"] == {"limits": {"cpu": "1"}}


def test_negative_termination_grace_period_is_defaulted_only_in_pods() -> None:
    spec = {"containers": [{"name": "c", "image": "a:1"}], "terminationGracePeriodSeconds": -1}
    pod: Object = {"spec": copy.deepcopy(spec)}
    pod_defaults.default_pod(pod)
    deployment: Object = {"spec": {"template": {"spec": spec}}}
    workloads.default_deployment(deployment)
    assert pod["spec"]["terminationGracePeriodSeconds"] == 1
    assert deployment["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] == -1


@pytest.mark.parametrize(
    ("image", "policy"),
    [
        pytest.param("nginx", "Always", id="no-tag"),
        pytest.param("nginx:latest", "Always", id="latest"),
        pytest.param("registry:5000/nginx", "Always", id="port-is-no-tag"),
        pytest.param("registry:5000/nginx:1.2", "IfNotPresent", id="tag"),
        pytest.param("nginx@sha256:" + "a" * 64, "IfNotPresent", id="digest"),
        pytest.param("nginx:latest@sha256:" + "a" * 64, "Always", id="latest-with-digest"),
    ],
)
def test_default_image_pull_policy_depends_on_tag(image: str, policy: str) -> None:
    assert pod_defaults.default_pull_policy(image) == policy


def test_requests_default_to_limits_and_probes_get_defaults() -> None:
    container: Object = {
        "name": "c",
        "image": "a:1",
        "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "100m"}},
        "readinessProbe": {"httpGet": {"port": 80}},
    }
    pod_defaults.default_pod({"spec": {"containers": [container]}})
    assert container["resources"]["requests"] == {"cpu": "100m", "memory": "1Gi"}
    assert container["readinessProbe"] == {
        "httpGet": {"port": 80, "path": "/", "scheme": "HTTP"},
        "timeoutSeconds": 1,
        "periodSeconds": 10,
        "successThreshold": 1,
        "failureThreshold": 3,
    }


def test_volumes_get_default_modes_and_default_to_empty_dir() -> None:
    volumes: list[Object] = [
        {"name": "a"},
        {"name": "b", "secret": {"secretName": "s"}},
        {"name": "c", "hostPath": {"path": "/x"}},
        {"name": "d", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}},
    ]
    pod_defaults.default_pod({"spec": {"containers": [], "volumes": volumes}})
    assert volumes[0]["emptyDir"] == {}
    assert volumes[1]["secret"]["defaultMode"] == 420
    assert volumes[2]["hostPath"]["type"] == ""
    projection = volumes[3]["projected"]
    assert projection["defaultMode"] == 420
    assert projection["sources"][0]["serviceAccountToken"]["expirationSeconds"] == 3600


CASES: list[tuple[str, Callable[[Object], None], Object, Object]] = [
    (
        "service",
        core.default_service,
        {"spec": {"ports": [{"port": 80}]}},
        {
            "spec": {
                "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}],
                "sessionAffinity": "None",
                "type": "ClusterIP",
                "internalTrafficPolicy": "Cluster",
            }
        },
    ),
    (
        "load-balancer",
        core.default_service,
        {"spec": {"type": "LoadBalancer", "sessionAffinity": "ClientIP"}},
        {
            "spec": {
                "type": "LoadBalancer",
                "sessionAffinity": "ClientIP",
                "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10800}},
                "externalTrafficPolicy": "Cluster",
                "internalTrafficPolicy": "Cluster",
                "allocateLoadBalancerNodePorts": True,
            }
        },
    ),
    (
        "secret",
        core.default_secret,
        {"stringData": {"a": "b"}, "data": {"c": "ZA=="}},
        {"data": {"a": "Yg==", "c": "ZA=="}, "type": "Opaque"},
    ),
    (
        "limit-range",
        core.default_limit_range,
        {"spec": {"limits": [{"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}}]}},
        {
            "spec": {
                "limits": [
                    {
                        "type": "Container",
                        "max": {"cpu": "2"},
                        "min": {"memory": "1Mi"},
                        "default": {"cpu": "2"},
                        "defaultRequest": {"cpu": "2", "memory": "1Mi"},
                    }
                ]
            }
        },
    ),
    (
        "storage-class",
        others.default_storage_class,
        {"provisioner": "x"},
        {"provisioner": "x", "reclaimPolicy": "Delete", "volumeBindingMode": "Immediate"},
    ),
    (
        "network-policy",
        others.default_network_policy,
        {"spec": {"podSelector": {}, "egress": [{"ports": [{"port": 53}]}]}},
        {
            "spec": {
                "podSelector": {},
                "egress": [{"ports": [{"port": 53, "protocol": "TCP"}]}],
                "policyTypes": ["Ingress", "Egress"],
            }
        },
    ),
    (
        "role-binding",
        others.default_role_binding,
        {"roleRef": {"kind": "Role"}, "subjects": [{"kind": "User"}, {"kind": "ServiceAccount"}]},
        {
            "roleRef": {"kind": "Role", "apiGroup": "rbac.authorization.k8s.io"},
            "subjects": [
                {"kind": "User", "apiGroup": "rbac.authorization.k8s.io"},
                {"kind": "ServiceAccount"},
            ],
        },
    ),
    (
        "hpa-without-metrics",
        workloads.default_autoscaler_v2,
        {"spec": {"maxReplicas": 3}},
        {
            "spec": {
                "maxReplicas": 3,
                "minReplicas": 1,
                "metrics": [
                    {
                        "type": "Resource",
                        "resource": {
                            "name": "cpu",
                            "target": {"type": "Utilization", "averageUtilization": 80},
                        },
                    }
                ],
            }
        },
    ),
    (
        "hpa-leftovers-of-version-1",
        workloads.default_autoscaler_v2,
        {
            "metadata": {"annotations": {"autoscaling.alpha.kubernetes.io/metrics": "[]", "a": "b"}},
            "spec": {"minReplicas": 2, "metrics": [{"type": "Pods"}]},
        },
        {
            "metadata": {"annotations": {"a": "b"}},
            "spec": {"minReplicas": 2, "metrics": [{"type": "Pods"}]},
        },
    ),
]


@pytest.mark.parametrize(("fill", "given", "wanted"), [pytest.param(*case[1:], id=case[0]) for case in CASES])
def test_defaulting_is_correct_and_idempotent_per_kind(
    fill: Callable[[Object], None], given: Object, wanted: Object
) -> None:
    obj = copy.deepcopy(given)
    fill(obj)
    assert obj == wanted
    fill(obj)
    assert obj == wanted


def test_workload_specs_get_their_defaults() -> None:
    deployment: Object = {"spec": {}}
    workloads.default_deployment(deployment)
    del deployment["spec"]["template"]
    assert deployment["spec"] == {
        "replicas": 1,
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%", "maxSurge": "25%"}},
        "revisionHistoryLimit": 10,
        "progressDeadlineSeconds": 600,
    }
    job: Object = {"spec": {"template": {"metadata": {"labels": {"a": "b"}}}}}
    workloads.default_job(job)
    assert job["metadata"]["labels"] == {"a": "b"}
    del job["spec"]["template"]
    assert job["spec"] == {
        "manualSelector": False,
        "completions": 1,
        "parallelism": 1,
        "backoffLimit": 6,
        "completionMode": "NonIndexed",
        "suspend": False,
        "podReplacementPolicy": "TerminatingOrFailed",
    }


@pytest.mark.parametrize(
    ("image", "policy"),
    [
        ("app", "Always"), ("registry:5000/a/app:latest", "Always"), ("app:1", "IfNotPresent"),
        ("app@sha256:" + "0" * 64, "IfNotPresent"), ("<YOUR-IMAGE>", "IfNotPresent"), ("App", "IfNotPresent"),
        ("Registry/app", "Always"), ("a" * 600, "IfNotPresent"),
    ],
)  # fmt: skip
def test_only_valid_image_names_imply_latest_tag(image: str, policy: str) -> None:
    assert pod_defaults.default_pull_policy(image) == policy


def test_stateful_set_and_daemon_set_get_current_and_legacy_defaults() -> None:
    stateful: Object = {"spec": {"template": {"spec": {"containers": []}}}}
    workloads.default_stateful_set(stateful)
    assert stateful["spec"]["updateStrategy"]["rollingUpdate"] == {"partition": 0, "maxUnavailable": 1}
    daemons: Object = {"spec": {"template": {"spec": {"containers": []}}}}
    workloads.default_daemon_set(daemons)
    assert daemons["metadata"]["annotations"] == {"deprecated.daemonset.template.generation": "0"}
