"""Users, privileges, sysctls and runtime classes.

Source: test/e2e/common/node/{security_context,sysctl,runtimeclass}.go, test/e2e/node/security_context.go.
"""

import pytest

from tests.conformance.api import ApiError
from tests.conformance.conftest import Namespace, shell, unique_name
from tests.e2e.cluster import Object, eventually, idle_pod, pod

conformance = pytest.mark.conformance
_CONTEXT = "[sig-node] Security Context"


@conformance(
    f"{_CONTEXT} When creating a container with runAsUser should run the container with uid 65534",
    f"{_CONTEXT} When creating a pod with privileged should run the container as unprivileged when false",
    f"{_CONTEXT} When creating a pod with readOnlyRootFilesystem should run the container with writable rootfs when readOnlyRootFilesystem=false",
    f"{_CONTEXT} when creating containers with AllowPrivilegeEscalation should not allow privilege escalation when false",
    f"{_CONTEXT} should support container.SecurityContext.RunAsUser And container.SecurityContext.RunAsGroup",
    f"{_CONTEXT} should support pod.Spec.SecurityContext.RunAsUser And pod.Spec.SecurityContext.RunAsGroup",
)
def test_security_context_sets_container_user_and_privileges(shared: Namespace) -> None:
    identity = "echo $(id -u) $(id -g)"
    privileges = "grep NoNewPrivs /proc/self/status"
    body = pod(
        unique_name("context"),
        shell(identity, "pod"),
        shell(identity, "own", securityContext={"runAsUser": 65534, "runAsGroup": 2003}),
        shell(
            "ip link add dummy0 type dummy 2>/dev/null || echo refused",
            "unprivileged",
            securityContext={"privileged": False, "runAsUser": 0},
        ),
        shell(
            "echo x >/file && cat /file",
            "writable",
            securityContext={"readOnlyRootFilesystem": False, "runAsUser": 0},
        ),
        shell(privileges, "escalation", securityContext={"allowPrivilegeEscalation": False}),
        shell(privileges, "default"),
        securityContext={"runAsUser": 1001, "runAsGroup": 2002},
        restartPolicy="Never",
    )
    assert shared.outputs(body) == {
        "pod": "1001 2002",
        "own": "65534 2003",
        "unprivileged": "refused",
        "writable": "x",
        "escalation": "NoNewPrivs:\t1",
        "default": "NoNewPrivs:\t0",
    }


def _pod_with_sysctls(**values: str) -> Object:
    sysctls = [{"name": name.replace("__", "."), "value": value} for name, value in values.items()]
    main = shell("cat /proc/sys/kernel/shm_rmid_forced")
    return pod(unique_name("sysctl"), main, securityContext={"sysctls": sysctls}, restartPolicy="Never")


@conformance("[sig-node] Sysctls [LinuxOnly] should support sysctls")
def test_safe_sysctl_is_applied(shared: Namespace) -> None:
    assert shared.outputs(_pod_with_sysctls(kernel__shm_rmid_forced="1")) == {"main": "1"}


@conformance("[sig-node] Sysctls [LinuxOnly] should reject invalid sysctls")
def test_invalid_sysctl_names_are_rejected(shared: Namespace) -> None:
    invalid = {"foo-": "bar", "bar..": "42"}
    with pytest.raises(ApiError) as raised:
        shared.make("v1", "pods", _pod_with_sysctls(kernel__shmmax="100000000", **invalid))
    assert raised.value.status == 422
    for name in invalid:
        assert f'Invalid value: "{name}"' in str(raised.value)
    assert "kernel.shmmax" not in str(raised.value)


_CLASSES = "/apis/node.k8s.io/v1/runtimeclasses"


@conformance(
    "[sig-node] RuntimeClass should schedule a Pod requesting a RuntimeClass without PodOverhead",
    "[sig-node] RuntimeClass should schedule a Pod requesting a RuntimeClass and initialize its Overhead",
    "[sig-node] RuntimeClass should reject a Pod requesting a deleted RuntimeClass",
    "[sig-node] RuntimeClass should reject a Pod requesting a non-existent RuntimeClass",
)
@pytest.mark.parametrize("overhead", [None, {"cpu": "10m", "memory": "1Mi"}], ids=["plain", "overhead"])
def test_runtime_class_sets_pod_overhead_and_pods_are_rejected_once_it_is_deleted(
    shared: Namespace, overhead: Object | None
) -> None:
    name = unique_name("class")
    body = {"metadata": {"name": name}, "handler": "not-there"}
    shared.api.create(_CLASSES, body | ({"overhead": {"podFixed": overhead}} if overhead else {}))
    created = shared.make("v1", "pods", idle_pod(name, runtimeClassName=name))
    assert created["spec"].get("overhead") == overhead
    # That it starts depends on the runtime: only that it is scheduled is wanted.
    eventually(lambda: shared.pod(name)["spec"].get("nodeName"), what="a node")
    shared.api.delete(f"{_CLASSES}/{name}")
    shared.wait_for_deletion(f"{_CLASSES}/{name}")
    with pytest.raises(ApiError) as raised:
        shared.make("v1", "pods", idle_pod(unique_name("classless"), runtimeClassName=name))
    assert raised.value.status == 403
    assert f'RuntimeClass "{name}" not found' in str(raised.value)
