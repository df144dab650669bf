"""How containers start and exit, and how that is reported.

Source: test/e2e/common/node/{containers,runtime,kubelet,init_container,lifecycle_hook}.go,
test/e2e/node/pre_stop.go.
"""

import pytest

from kubeforge.software.bundle.images import PAUSE
from tests.conformance.conftest import Namespace, shell, unique_name
from tests.e2e.cluster import Object, container, eventually, idle_pod, pod

conformance = pytest.mark.conformance
_RUNTIME = (
    "[sig-node] Container Runtime blackbox test on terminated container should report termination message"
)
_INIT = "[sig-node] InitContainer should"
_HOOK = "[sig-node] Container Lifecycle Hook when create a pod with lifecycle hook should execute"


@conformance("[sig-node] Containers should use the image defaults if command and args are blank")
@conformance("[sig-node] Containers should be able to override the image's default arguments (container cmd)")
@conformance(
    "[sig-node] Containers should be able to override the image's default command (container entrypoint)"
)
@conformance("[sig-node] Containers should be able to override the image's default command and arguments")
def test_command_and_args_override_image_defaults(shared: Namespace) -> None:
    # The pause image has an entry point, the test image a default command: containers see one another's.
    variants: dict[str, tuple[Object, str]] = {
        "blank": ({}, "/pause"),
        "arguments": ({"args": ["override", "arguments"]}, "/pause override arguments"),
        "command": ({"command": ["/pause", "-2"]}, "/pause -2"),
        "both": ({"command": ["/pause"], "args": ["override", "all"]}, "/pause override all"),
    }
    containers = [{"name": name, "image": PAUSE, **fields} for name, (fields, _) in variants.items()]
    name = unique_name("commands")
    shared.run(pod(name, *containers, container("sleep", "600"), shareProcessNamespace=True))
    lines = shared.execute(
        name, "sh", "-c", "for f in /proc/[0-9]*/cmdline; do tr '\\0' ' ' <$f; echo; done", container="main"
    )
    # One more is the sandbox's own.
    processes = sorted(line.strip() for line in lines.splitlines() if line.startswith("/pause"))
    assert processes == sorted(["/pause", *(expected for _, expected in variants.values())])


@conformance(
    f"{_RUNTIME} as empty when pod succeeds and TerminationMessagePolicy FallbackToLogsOnError is set"
)
@conformance(
    f"{_RUNTIME} from file when pod succeeds and TerminationMessagePolicy FallbackToLogsOnError is set"
)
@conformance(f"{_RUNTIME} from log output if TerminationMessagePolicy FallbackToLogsOnError is set")
@conformance(f"{_RUNTIME} if TerminationMessagePath is set as non-root user and at a non-default path")
def test_termination_message_comes_from_file_or_falls_back_to_logs_on_error(shared: Namespace) -> None:
    fallback = {"terminationMessagePolicy": "FallbackToLogsOnError"}
    log_path = "/dev/termination-custom-log"
    body = pod(
        unique_name("messages"),
        shell("printf DONE", "quiet", **fallback),
        shell("printf OK >/dev/termination-log; echo DONE", "file", **fallback),
        shell("printf DONE; exit 1", "log", **fallback),
        shell(
            f"printf DONE >{log_path}",
            "custom",
            terminationMessagePath=log_path,
            securityContext={"runAsUser": 1000},
        ),
        restartPolicy="Never",
    )
    failed_pod = shared.run(body, "Failed")
    terminated = {
        container_status["name"]: container_status["state"]["terminated"]
        for container_status in failed_pod["status"]["containerStatuses"]
    }
    assert {name: state.get("message", "") for name, state in terminated.items()} == {
        "quiet": "",
        "file": "OK",
        "log": "DONE",
        "custom": "DONE",
    }
    assert {name: (state["exitCode"], state["reason"]) for name, state in terminated.items()} == {
        "quiet": (0, "Completed"),
        "file": (0, "Completed"),
        "log": (1, "Error"),
        "custom": (0, "Completed"),
    }


@conformance(
    "[sig-node] Container Runtime blackbox test when starting a container that exits should run with the expected status"
)
@pytest.mark.parametrize(
    ("policy", "phase", "restarts", "state", "ready"),
    [
        ("Always", "Running", 2, "running", True),
        ("OnFailure", "Succeeded", 1, "terminated", False),
        ("Never", "Failed", 0, "terminated", False),
    ],
)
def test_restart_policy_determines_status_after_container_exit(
    shared: Namespace, policy: str, phase: str, restarts: int, state: str, ready: bool
) -> None:
    # Fails, then succeeds, then goes on.
    script = (
        "echo x >>/state/runs; case $(wc -l </state/runs) in 1) exit 1;; 2) exit 0;; esac; exec sleep 600"
    )
    body = pod(
        unique_name(f"ends-{policy.lower()}"),
        shell(script, volumeMounts=[{"name": "state", "mountPath": "/state"}]),
        volumes=[{"name": "state", "emptyDir": {}}],
        restartPolicy=policy,
    )
    shared.make("v1", "pods", body)

    def summary() -> tuple[str, int, str, bool]:
        status = shared.pod(body["metadata"]["name"])["status"]
        container_status = (
            status.get("containerStatuses") or [{"restartCount": 0, "state": {"": {}}, "ready": False}]
        )[0]
        return (
            status["phase"],
            container_status["restartCount"],
            next(iter(container_status["state"])),
            container_status["ready"],
        )

    expected = (phase, restarts, state, ready)
    eventually(summary, lambda actual: actual == expected, what=f"{expected}")


@conformance("[sig-node] Kubelet when scheduling a busybox command in a pod should print the output to logs")
@conformance(
    "[sig-node] Kubelet when scheduling a read only busybox container should not write to root filesystem"
)
@conformance(
    "[sig-node] Kubelet when scheduling an agnhost Pod with hostAliases should write entries to /etc/hosts"
)
def test_kubelet_supports_logs_read_only_rootfs_and_host_aliases(shared: Namespace) -> None:
    aliases = [{"ip": "123.45.67.89", "hostnames": ["foo", "bar"]}]
    outputs = shared.outputs(
        pod(
            unique_name("kubelet"),
            shell("echo Hello World; echo error >&2", "logs"),
            shell(
                "touch /file 2>/dev/null || echo refused",
                "readonly",
                securityContext={"readOnlyRootFilesystem": True},
            ),
            shell("cat /etc/hosts", "hosts"),
            hostAliases=aliases,
            restartPolicy="Never",
        )
    )
    assert sorted(outputs["logs"].splitlines()) == ["Hello World", "error"]  # two streams, in any order
    assert outputs["readonly"] == "refused"
    assert outputs["hosts"].startswith("# Kubernetes-managed hosts file.")
    assert "123.45.67.89\tfoo\tbar" in outputs["hosts"]


@conformance(
    "[sig-node] Kubelet when scheduling a busybox command that always fails in a pod should have an terminated reason"
)
@conformance(
    "[sig-node] Kubelet when scheduling a busybox command that always fails in a pod should be possible to delete"
)
def test_always_failing_pod_has_terminated_reason_and_can_be_deleted(shared: Namespace) -> None:
    name = unique_name("false")
    shared.make("v1", "pods", pod(name, container("/bin/false")))

    def terminated_state() -> Object | None:
        (status,) = shared.pod(name)["status"].get("containerStatuses") or [{"state": {}, "lastState": {}}]
        return status["state"].get("terminated") or status["lastState"].get("terminated")

    state = eventually(terminated_state, what="a terminated state")
    assert state is not None
    assert (state["exitCode"], state["reason"]) == (1, "Error")
    shared.api.delete(shared.path("v1", "pods", name))
    shared.wait_for_deletion(shared.path("v1", "pods", name))


@conformance("[sig-node] KubeletManagedEtcHosts should test kubelet managed /etc/hosts file")
def test_kubelet_manages_etc_hosts_unless_pod_mounts_it(shared: Namespace) -> None:
    hosts_mount = {"name": "own", "mountPath": "/etc/hosts"}
    volumes = [{"name": "own", "hostPath": {"path": "/etc/hosts", "type": "File"}}]
    managed, host = "# Kubernetes-managed hosts file.", "# Kubernetes-managed hosts file (host network)."
    pod_network = shared.outputs(
        pod(
            unique_name("hosts"),
            shell("cat /etc/hosts", "managed"),
            shell("cat /etc/hosts", "mounted", volumeMounts=[hosts_mount]),
            volumes=volumes,
            restartPolicy="Never",
        )
    )
    assert pod_network["managed"].startswith(managed)
    assert "# Kubernetes-managed" not in pod_network["mounted"]
    host_network = shared.outputs(
        pod(unique_name("hosts"), shell("cat /etc/hosts"), hostNetwork=True, restartPolicy="Never")
    )
    assert not host_network["main"].startswith(managed), host


def _pod_with_init_containers(policy: str, *inits: str) -> Object:
    return pod(
        unique_name("init"),
        shell("exec sleep 600" if policy == "Always" else "true", "run1"),
        initContainers=[shell(script, f"init{number}") for number, script in enumerate(inits, 1)],
        restartPolicy=policy,
    )


@conformance(f"{_INIT} invoke init containers on a RestartAlways pod")
@conformance(f"{_INIT} invoke init containers on a RestartNever pod")
@pytest.mark.parametrize(("policy", "phase"), [("Always", "Running"), ("Never", "Succeeded")])
def test_init_containers_run_before_app_containers(shared: Namespace, policy: str, phase: str) -> None:
    status = shared.run(_pod_with_init_containers(policy, "true", "true"), phase)["status"]
    assert [
        container_status["state"]["terminated"]["exitCode"]
        for container_status in status["initContainerStatuses"]
    ] == [0, 0]
    assert all(container_status["ready"] for container_status in status["initContainerStatuses"])
    assert next(c for c in status["conditions"] if c["type"] == "Initialized")["status"] == "True"


@conformance(
    f"{_INIT} not start app containers and fail the pod if init containers fail on a RestartNever pod"
)
def test_failed_init_container_fails_pod_with_restart_policy_never(shared: Namespace) -> None:
    status = shared.run(_pod_with_init_containers("Never", "true", "false"), "Failed")["status"]
    assert [
        container_status["state"]["terminated"]["exitCode"]
        for container_status in status["initContainerStatuses"]
    ] == [0, 1]
    (main,) = status["containerStatuses"]
    assert main["state"] == {"waiting": {"reason": "PodInitializing"}}
    condition = next(c for c in status["conditions"] if c["type"] == "Initialized")
    assert (condition["status"], condition["reason"]) == ("False", "ContainersNotInitialized")
    assert condition["message"] == "containers with incomplete status: [init2]"


@conformance(f"{_INIT} not start app containers if init containers fail on a RestartAlways pod")
def test_failing_init_container_is_retried_and_blocks_app_containers(shared: Namespace) -> None:
    body = _pod_with_init_containers("Always", "false", "true")
    shared.make("v1", "pods", body)
    status = eventually(
        lambda: shared.pod(body["metadata"]["name"])["status"],
        lambda status: bool(
            status.get("initContainerStatuses") and status["initContainerStatuses"][0]["restartCount"] >= 1
        ),
        what="init1 restarted",
    )
    assert status["phase"] == "Pending"
    second, main = status["initContainerStatuses"][1], status["containerStatuses"][0]
    assert second["state"] == main["state"] == {"waiting": {"reason": "PodInitializing"}}
    condition = next(c for c in status["conditions"] if c["type"] == "Initialized")
    assert (condition["status"], condition["reason"]) == ("False", "ContainersNotInitialized")
    assert condition["message"] == "containers with incomplete status: [init1 init2]"


@conformance(f"{_HOOK} poststart exec hook properly")
@conformance(f"{_HOOK} poststart http hook properly")
@conformance(f"{_HOOK} prestop exec hook properly")
@conformance(f"{_HOOK} prestop http hook properly")
@conformance("[sig-node] PreStop should call prestop when killing a pod")
def test_post_start_and_pre_stop_hooks_run(shared: Namespace) -> None:
    server, name = unique_name("hook-server"), unique_name("hooked")
    address = shared.run(pod(server, container("testserver", "http", "8080")))["status"]["podIP"]

    def exec_hook(event: str) -> Object:
        command = ["wget", "-qO-", f"http://{address}:8080/echo?msg={event}-exec"]
        return {"exec": {"command": command}}

    def http_hook(event: str) -> Object:
        return {"httpGet": {"host": address, "port": 8080, "path": f"/echo?msg={event}-http"}}

    body = pod(
        name,
        shell(
            "exec sleep 600",
            "exec",
            lifecycle={"postStart": exec_hook("poststart"), "preStop": exec_hook("prestop")},
        ),
        shell(
            "exec sleep 600",
            "http",
            lifecycle={"postStart": http_hook("poststart"), "preStop": http_hook("prestop")},
        ),
        terminationGracePeriodSeconds=15,
    )
    shared.run(body)
    server_log = shared.log(server)
    assert "/echo?msg=poststart-exec" in server_log
    assert "/echo?msg=poststart-http" in server_log
    assert "prestop" not in server_log
    shared.api.delete(shared.path("v1", "pods", name))
    eventually(
        lambda: shared.log(server),
        lambda log: "/echo?msg=prestop-exec" in log and "/echo?msg=prestop-http" in log,
        what="both preStop hooks",
    )


@conformance("[sig-node] Ephemeral Containers will start an ephemeral container in an existing pod")
@conformance("[sig-node] Ephemeral Containers should update the ephemeral containers in an existing pod")
def test_ephemeral_containers_start_in_running_pod(shared: Namespace) -> None:
    name = unique_name("debugged")
    shared.run(idle_pod(name))
    path = shared.path("v1", "pods", name, "ephemeralcontainers")
    for number in (1, 2):
        added = {"name": f"debugger{number}", "image": shell("")["image"], "command": ["sleep", "600"]}
        changed = shared.api.patch(path, {"spec": {"ephemeralContainers": [added]}}, kind="strategic")
        assert len(changed["spec"]["ephemeralContainers"]) == number
        eventually(
            lambda: shared.pod(name)["status"].get("ephemeralContainerStatuses") or [],
            lambda statuses, count=number: (
                len(statuses) == count
                and all("running" in container_status["state"] for container_status in statuses)
            ),
            what=f"{number} ephemeral containers",
        )
    assert "sleep" in shared.execute(name, "ps", container="debugger2")
