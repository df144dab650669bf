"""Pods run by a real kubelet on a real containerd, with a real API server."""

import json
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet import machine
from kubeforge.software.bundle import images
from tests.component.kubelet.node_machine import NODE, Node
from tests.component.kubelet.pods import SLEEP, container_statuses, shell
from tests.component.monitoring.scraping import Scrape
from tests.support.waiting import eventually


def test_node_registers_as_ready_with_heartbeat_lease(node: Node) -> None:
    ready_condition = eventually(
        lambda: next(
            (
                entry
                for entry in (node.object(f"/api/v1/nodes/{NODE}") or {})
                .get("status", {})
                .get("conditions", ())
                if entry["type"] == "Ready" and entry["status"] == "True"
            ),
            None,
        ),
        "the node is Ready",
    )
    assert ready_condition["reason"] == "KubeletReady"
    lease = node.object(f"/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{NODE}")
    assert lease is not None
    assert lease["spec"]["leaseDurationSeconds"] == 40


def test_pod_gets_volumes_env_and_service_account_token(node: Node) -> None:
    admin = node.server.admin
    maps = "/api/v1/namespaces/default/configmaps"
    assert admin.post(maps, {"metadata": {"name": "settings"}, "data": {"color": "red"}}).status == 201
    node.create(
        "whole",
        {
            "terminationGracePeriodSeconds": 20,
            "initContainers": [
                {
                    "name": "init",
                    "command": shell("echo made > /data/x"),
                    "volumeMounts": [{"name": "d", "mountPath": "/data"}],
                },
                {"name": "side", "restartPolicy": "Always", "command": SLEEP},
            ],
            "containers": [
                {
                    "name": "main",
                    "command": SLEEP,
                    "env": [
                        {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
                        {
                            "name": "COLOR",
                            "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "color"}},
                        },
                    ],
                    "resources": {"limits": {"memory": "32Mi"}},
                    "readinessProbe": {"exec": {"command": ["cat", "/data/x"]}, "periodSeconds": 1},
                    "volumeMounts": [
                        {"name": "d", "mountPath": "/data"},
                        {"name": "c", "mountPath": "/config"},
                    ],
                }
            ],
            "volumes": [{"name": "d", "emptyDir": {}}, {"name": "c", "configMap": {"name": "settings"}}],
        },
    )
    pod = node.wait_ready("whole")
    assert pod["status"]["podIP"].startswith("10.199.8.")
    assert container_statuses(pod, "initContainerStatuses")[0]["state"]["terminated"]["reason"] == "Completed"
    token = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    script = f"echo $IP $COLOR; cat /config/color /data/x; grep -c . {token}"
    output = node.server.kubectl("exec", "whole", "-c", "main", "--", "sh", "-c", script)
    assert output.split() == [pod["status"]["podIP"], "red", "redmade", "1"]
    exec_error = node.server.kubectl("exec", "whole", "-c", "init", "--", "true", check=False)
    assert 'unable to upgrade connection: container not found ("init")' in exec_error

    admin.merge_patch(f"{maps}/settings", {"data": {"color": "blue"}})
    eventually(
        lambda: node.server.kubectl("exec", "whole", "-c", "main", "--", "cat", "/config/color") == "blue",
        "the changed ConfigMap appears in the volume",
    )
    node.delete("whole", grace=20)
    node.wait_until_deleted("whole")


def test_container_logs_can_be_read_and_followed(node: Node) -> None:
    node.create(
        "talker",
        {
            "restartPolicy": "Never",
            "containers": [{"name": "c", "command": shell("echo one; echo two; sleep 1; echo three")}],
        },
    )
    node.wait("talker", lambda pod: pod["status"]["phase"] != "Pending", "started")
    assert node.server.kubectl("logs", "-f", "talker").split() == ["one", "two", "three"]
    assert node.server.kubectl("logs", "--tail=1", "talker").split() == ["three"]
    pod = node.wait("talker", lambda pod: pod["status"]["phase"] == "Succeeded", "Succeeded")
    assert container_statuses(pod)[0]["state"]["terminated"]["exitCode"] == 0
    node.delete("talker")
    node.wait_until_deleted("talker")


def test_crashing_container_backs_off_and_reports_termination_message(node: Node) -> None:
    node.create(
        "crash",
        {"containers": [{"name": "c", "command": shell("echo sorry > /dev/termination-log; exit 7")}]},
    )
    pod = node.wait(
        "crash",
        lambda pod: (
            container_statuses(pod)
            and container_statuses(pod)[0]["state"].get("waiting", {}).get("reason") == "CrashLoopBackOff"
        ),
        "CrashLoopBackOff",
    )
    terminated = container_statuses(pod)[0]["lastState"]["terminated"]
    assert (terminated["exitCode"], terminated["reason"], terminated["message"]) == (7, "Error", "sorry\n")
    assert container_statuses(pod)[0]["restartCount"] >= 1
    node.delete("crash")
    node.wait_until_deleted("crash")


@pytest.mark.parametrize(
    ("name", "container", "reason"),
    [
        ("no-image", {"image": "localhost/none:1"}, "ErrImageNeverPull"),
        (
            "no-config",
            {"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "none", "key": "k"}}}]},
            "CreateContainerConfigError",
        ),
        ("as-root", {"securityContext": {"runAsNonRoot": True}}, "CreateContainerConfigError"),
    ],
)
def test_container_creation_failure_is_reported_in_waiting_reason(
    node: Node, name: str, container: dict[str, Any], reason: str
) -> None:
    node.create(name, {"containers": [{"name": "c", "command": SLEEP, **container}]})
    node.wait(
        name,
        lambda pod: (
            container_statuses(pod)
            and container_statuses(pod)[0]["state"].get("waiting", {}).get("reason") == reason
        ),
        reason,
    )
    assert node.server.kubectl("logs", name, check=False).strip() == (
        f'Error from server (BadRequest): container "c" in pod "{name}" is waiting to start: {reason}'
    )
    node.delete(name)
    node.wait_until_deleted(name)


def test_failing_liveness_probe_restarts_container(node: Node) -> None:
    probe = {"exec": {"command": ["test", "!", "-e", "/tmp/sick"]}, "periodSeconds": 1, "failureThreshold": 1}
    node.create(
        "patient",
        {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "c", "command": SLEEP, "livenessProbe": probe}],
        },
    )
    node.wait_ready("patient")
    node.server.kubectl("exec", "patient", "--", "touch", "/tmp/sick")
    node.wait(
        "patient",
        lambda pod: (
            container_statuses(pod)[0]["restartCount"] == 1
            and "running" in container_statuses(pod)[0]["state"]
        ),
        "restarted",
    )
    node.delete("patient")
    node.wait_until_deleted("patient")


def test_restart_all_containers_rule_keeps_sandbox(node: Node) -> None:
    rule = {"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}
    data = [{"name": "d", "mountPath": "/data"}]
    node.create(
        "gang",
        {
            "restartPolicy": "Never",
            "volumes": [{"name": "d", "emptyDir": {}}],
            "initContainers": [
                {"name": "init", "command": shell("echo run >> /data/runs"), "volumeMounts": data}
            ],
            "containers": [
                {
                    "name": "asker",
                    "restartPolicyRules": [rule],
                    "restartPolicy": "Never",
                    "command": shell(
                        "until [ -e /data/go ]; do sleep 0.1; done;"
                        "[ $(wc -l < /data/runs) = 3 ] || exit 42; while :; do sleep 0.2; done"
                    ),
                    "volumeMounts": data,
                },
                {"name": "other", "command": SLEEP, "volumeMounts": data},
            ],
        },
    )
    before = node.wait_ready("gang")
    node.server.kubectl("exec", "gang", "-c", "other", "--", "touch", "/data/go")
    after = node.wait(
        "gang",
        lambda pod: (
            [
                (container_status["restartCount"], container_status["ready"])
                for container_status in container_statuses(pod)
            ]
            == [(2, True)] * 2
        ),
        "both containers run for the third time",
    )
    assert after["status"]["podIP"] == before["status"]["podIP"]
    assert container_statuses(after, "initContainerStatuses")[0]["restartCount"] == 2
    last = [
        container_status["lastState"]["terminated"]["reason"]
        for container_status in container_statuses(after)
    ]
    assert last == ["RestartingAllContainers"] * 2
    logs = sorted((node.folder / "logs").glob(f"default_gang_{after['metadata']['uid']}/*/*.log"))
    assert {path.name for path in logs} <= {"1.log", "2.log"}
    node.delete("gang")
    node.wait_until_deleted("gang")


def test_kubelet_creates_plugins_and_pods_directories_without_volumes(node: Node) -> None:
    assert {"plugins", "plugins_registry", "pods"} <= {
        path.name for path in (node.folder / "kubelet").iterdir()
    }


def test_kubelet_serves_metrics_and_stats_summary_for_dashboards(node: Node) -> None:
    limits = {"cpu": "200m", "memory": "32Mi"}
    node.create("watched", {"containers": [{"name": "c", "command": SLEEP, "resources": {"limits": limits}}]})
    pod = node.wait_ready("watched")
    admin = node.server.new_admin()
    admin.port = node.config["port"]

    def scrape() -> str | None:
        # The kernel counts a CFS period when it ends, which can be after the pod is Ready.
        body = admin.get("/metrics/cadvisor").body.decode()
        periods = [line for line in body.splitlines() if line.startswith("container_cpu_cfs_periods_total")]
        return body if any('pod="watched"' in line for line in periods) else None

    text = eventually(scrape, "the container's first CFS period has ended")
    kubelet_metrics = admin.get("/metrics").body.decode()
    summary = json.loads(admin.get("/stats/summary").body)
    lines = [line for line in text.splitlines() if 'namespace="default",pod="watched"' in line]
    assert any(line.startswith('container_memory_working_set_bytes{container=""') for line in lines)
    # The container's series take precedence over those of the pod's cgroup.
    samples = {
        line.partition("{")[0]: line for line in sorted(lines, key=lambda line: 'container="c"' in line)
    }
    assert f'image="{images.BUSYBOX}"' in samples["container_cpu_usage_seconds_total"]
    assert int(samples["container_cpu_cfs_periods_total"].split()[-1]) > 0
    assert int(samples["container_memory_rss"].split()[-1]) > 0
    assert samples["container_spec_memory_limit_bytes"].endswith(" 33554432")
    assert 'device="' in samples["container_fs_usage_bytes"]
    assert int(samples["container_fs_limit_bytes"].split()[-1]) > 0
    assert 'interface="eth0"' in samples["container_network_receive_bytes_total"]
    (pod_stats,) = [entry for entry in summary["pods"] if entry["podRef"]["uid"] == pod["metadata"]["uid"]]
    assert pod_stats["network"]["name"] == "eth0"
    values = dict(line.rsplit(" ", 1) for line in kubelet_metrics.splitlines() if not line.startswith("#"))
    assert values[f'kubelet_node_name{{node="{NODE}"}}'] == "1.0"
    for name in (
        'kubelet_runtime_operations_total{operation_type="run_podsandbox"}',
        'kubelet_runtime_operations_duration_seconds_count{operation_type="list_podsandbox"}',
        'kubelet_pod_worker_duration_seconds_count{operation_type="create"}',
        "kubelet_pod_start_duration_seconds_count",
        "kubelet_pleg_relist_duration_seconds_count",
        'kubelet_cgroup_manager_duration_seconds_count{operation_type="update"}',
    ):
        assert float(values[name]) > 0, name
    assert any(name.startswith('rest_client_requests_total{code="200"') for name in values)
    assert any(name.startswith("kubernetes_build_info{") for name in values)
    cpu_before = machine.cpu_nanoseconds() / 1e9
    resources = Scrape(admin.get("/metrics/resource").body.decode())
    assert cpu_before <= resources.total("node_cpu_usage_seconds_total") <= machine.cpu_nanoseconds() / 1e9
    for name in ("cpu_usage_seconds_total", "memory_working_set_bytes"):
        assert 0 < resources.total(f"pod_{name}", pod="watched") < resources.total(f"node_{name}")
        assert resources.total(f"container_{name}", pod="watched", container="c") > 0
    started_at = datetime.fromisoformat(container_statuses(pod)[0]["state"]["running"]["startedAt"])
    assert int(resources.total("container_start_time_seconds", pod="watched")) == started_at.timestamp()
    node.delete("watched")
    node.wait_until_deleted("watched")


@pytest.mark.parametrize(
    ("name", "spec", "reason"),
    [
        ("huge", {"containers": [{"name": "c", "resources": {"requests": {"cpu": "500"}}}]}, "OutOfcpu"),
        ("foreign", {"os": {"name": "windows"}, "containers": [{"name": "c"}]}, "PodOSNotSupported"),
    ],
)
def test_kubelet_admission_rejects_pod_that_node_cannot_run(
    node: Node, name: str, spec: dict[str, Any], reason: str
) -> None:
    node.create(name, spec)
    status = node.wait(name, lambda pod: pod["status"]["phase"] == "Failed", "Failed")["status"]
    assert (status["reason"], status["observedGeneration"]) == (reason, 1)
    assert not status.keys() & {"conditions", "containerStatuses", "hostIP"}
    node.delete(name)
    node.wait_until_deleted(name)


def test_pods_keep_running_across_kubelet_restart(node: Node) -> None:
    node.create("steady", {"containers": [{"name": "c", "command": SLEEP}]})
    before = container_statuses(node.wait_ready("steady"))[0]["containerID"]
    assert node.stop() == 0
    node.delete("steady")
    node.create("later", {"containers": [{"name": "c", "command": SLEEP}]})
    assert container_statuses(node.pod("steady"))[0]["containerID"] == before
    node.start()
    node.wait_until_deleted("steady")
    assert container_statuses(node.wait_ready("later"))[0]["restartCount"] == 0
    node.delete("later")
    node.wait_until_deleted("later")


def test_static_pod_runs_with_mirror_pod_until_manifest_is_removed(node: Node) -> None:
    manifest = node.manifests / "static.yaml"
    container = {"name": "c", "image": images.BUSYBOX, "imagePullPolicy": "Never", "command": SLEEP}
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "static"},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 1},
    }
    manifest.write_text(json.dumps(pod))
    mirror = node.wait_ready(f"static-{NODE}")
    assert mirror["metadata"]["annotations"]["kubernetes.io/config.source"] == "file"
    manifest.unlink()
    node.wait_until_deleted(f"static-{NODE}")


def test_kubelet_sets_its_oom_score_adj(node: Node) -> None:
    assert node.process is not None
    assert Path(f"/proc/{node.process.pid}/oom_score_adj").read_text() == "10\n"


def test_deleted_pods_leave_no_directories_cgroups_or_mounts(node: Node) -> None:
    directory = node.folder / "kubelet" / "pods"
    # One tree for each controller (cgroup v1), or one for all.
    cgroups = [path / "kltest" for path in (Path("/sys/fs/cgroup"), *Path("/sys/fs/cgroup").iterdir())]

    def leftovers() -> list[Path]:
        return [
            *directory.iterdir(),
            *(path for cgroup in cgroups for path in cgroup.glob("kubepods/**/pod*/")),
        ]

    eventually(
        lambda: not leftovers(), "no pod has a directory or a cgroup any more", passing=(FileNotFoundError,)
    )
    assert str(directory) not in Path("/proc/self/mountinfo").read_text()


def test_kubelet_server_authenticates_and_authorizes_requests(node: Node) -> None:
    port = node.config["port"]
    admin = node.server.new_admin()
    unauthorized, anonymous = node.server.user("stranger"), node.server.anonymous
    for client in (admin, unauthorized, anonymous):
        client.port = port
    assert json.loads(admin.get("/stats/summary").body)["node"]["nodeName"] == NODE
    assert admin.get("/metrics/resource").body.startswith(b"# HELP container_cpu_usage_seconds_total")
    assert admin.get("/logs/").body.startswith(b"<pre>")
    assert unauthorized.get("/logs/").status == 403
    assert unauthorized.get("/pods").status == 403
    assert anonymous.get("/pods").status == 401
    assert [client.get("/healthz").status for client in (anonymous, unauthorized, admin)] == [401, 403, 200]


def test_container_reads_env_file_written_by_init_container(node: Node) -> None:
    reference = {"volumeName": "v", "path": "env", "key": "WORD"}
    written = shell("printf \"WORD='one two'\\n\" > /v/env")
    spec = {
        "restartPolicy": "Never",
        "initContainers": [
            {"name": "i", "command": written, "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
        ],
        "containers": [
            {
                "name": "c",
                "command": shell('test "$W" = "one two"'),
                "env": [{"name": "W", "valueFrom": {"fileKeyRef": reference}}],
            }
        ],
        "volumes": [{"name": "v", "emptyDir": {}}],
    }
    node.create("written", spec)
    node.wait("written", lambda pod: pod["status"]["phase"] == "Succeeded", "Succeeded")
    node.delete("written")
    node.wait_until_deleted("written")


def test_critical_pod_preempts_ordinary_pod(node: Node) -> None:
    status = (node.object(f"/api/v1/nodes/{NODE}") or {})["status"]
    large_request = {"requests": {"cpu": f"{int(status['capacity']['cpu']) * 600}m"}}
    container = {"name": "c", "command": SLEEP, "resources": large_request}
    node.create("ordinary", {"containers": [container]})
    node.wait_ready("ordinary")
    node.create("critical", {"containers": [container], "priorityClassName": "system-node-critical"})
    node.wait_ready("critical")
    preempted = node.pod("ordinary")["status"]
    assert (preempted["phase"], preempted["reason"]) == ("Failed", "Preempting")
    for name in ("ordinary", "critical"):
        node.delete(name)
        node.wait_until_deleted(name)
