"""Fluentd's DaemonSet ships every line of a container once, with the pod's metadata.

The image's own `kubernetes.conf` tails /var/log/containers and runs the kubernetes_metadata filter. As its
README says, a ConfigMap selects the CRI parser. The output goes to a server on this computer.
"""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.e2e.cluster import Object, container, eventually, pod, workload
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import Stack

IMAGE = "docker.io/fluent/fluentd-kubernetes-daemonset:v1.18-debian-forward-1"
NAMESPACE = "logged"
_RBAC = "rbac.authorization.k8s.io"
_OUTPUT = """
@include kubernetes.conf
<match **>
  @type http
  endpoint {url}
  json_array true
  <buffer>
    flush_interval 1s
  </buffer>
</match>
"""
#: Numbers its lines. The file `burst` makes it write more than the kubelet's 10 MiB, and `exit` ends it.
_WRITER = """
number=0
while ! rm /tmp/exit 2>/dev/null; do
  if rm /tmp/burst 2>/dev/null; then
    for _ in $(seq 1400); do printf '%d %8000s\\n' $((number += 1)) padding; done
  fi
  echo $((number += 1))
  sleep 0.1
done
echo $((number += 1)) last
"""


def addons(stack: Stack) -> list[Object]:
    if "fluentd" not in stack.memory:
        _start_receiver(stack)
    files = {
        "fluent.conf": _OUTPUT.format(url=stack.memory["fluentd"]["url"]),
        "tail_container_parse.conf": "<parse>\n  @type cri\n</parse>\n",
    }
    main = {
        "name": "fluentd",
        "image": IMAGE,
        "env": [{"name": "K8S_NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "resources": {"requests": {"cpu": "100m", "memory": "200Mi"}},
        "volumeMounts": [
            {"name": "logs", "mountPath": "/var/log"},
            {"name": "pod-logs", "mountPath": "/var/log/pods", "readOnly": True},
            *({"name": "config", "mountPath": f"/fluentd/etc/{name}", "subPath": name} for name in files),
        ],
    }
    spec = {
        "serviceAccountName": "fluentd",
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}],
        "containers": [main],
        "volumes": [
            {"name": "logs", "hostPath": {"path": "/var/log"}},
            {"name": "pod-logs", "hostPath": {"path": "/var/log/pods"}},
            {"name": "config", "configMap": {"name": "fluentd"}},
        ],
    }
    rule = {"apiGroups": [""], "resources": ["pods", "namespaces"], "verbs": ["get", "list", "watch"]}
    addon = stack.objects(
        "fluentd",
        resource("v1", "ServiceAccount", "fluentd"),
        resource(f"{_RBAC}/v1", "ClusterRole", "fluentd", rules=[rule]),
        resource(
            f"{_RBAC}/v1",
            "ClusterRoleBinding",
            "fluentd",
            roleRef={"apiGroup": _RBAC, "kind": "ClusterRole", "name": "fluentd"},
            subjects=[{"kind": "ServiceAccount", "name": "fluentd", "namespace": "kube-system"}],
        ),
        resource("v1", "ConfigMap", "fluentd", data=files),
        workload("DaemonSet", "fluentd", spec),
    )
    return [addon | {"namespace": "kube-system", "timeout": support.TIMEOUT}]


def use(stack: Stack) -> None:
    cluster, name = stack.cluster, f"writer-{stack.round}"
    support.create_namespace(stack, NAMESPACE)
    mounts = [{"name": "tmp", "mountPath": "/tmp"}]
    writer = container("sh", "-c", _WRITER, securityContext=support.RESTRICTED, volumeMounts=mounts)
    volumes = [{"name": "tmp", "emptyDir": {}}]
    cluster.apply(pod(name, writer, restartPolicy="Never", volumes=volumes), namespace=NAMESPACE)

    def records() -> list[Object]:
        received = list(stack.memory["fluentd"]["records"])
        return [record for record in received if record.get("kubernetes", {}).get("pod_name") == name]

    def wait_for_label(kind: str, target: str, field: str) -> None:
        """The filter caches metadata for an hour, so only its watch can bring the label."""
        value = f"round-{stack.round}"
        cluster.kubectl("-n", NAMESPACE, "label", "--overwrite", kind, target, f"watched={value}")
        eventually(
            lambda: records()[-1]["kubernetes"].get(field, {}),
            lambda labels: labels.get("watched") == value,
            seconds=SECONDS,
            what=f"the {kind}'s new label",
        )

    def first_timestamp() -> str:
        """`kubectl logs` shows only the current file."""
        return cluster.kubectl("-n", NAMESPACE, "logs", name, "--timestamps", "--limit-bytes=30")

    def rotate() -> None:
        """Returns once the kubelet has rotated the file, and Fluentd reads the new one."""
        before = first_timestamp()
        cluster.kubectl("-n", NAMESPACE, "exec", name, "--", "touch", "/tmp/burst")
        start = eventually(
            first_timestamp, lambda value: value not in ("", before), seconds=SECONDS, what="the rotation"
        )
        eventually(lambda: max(map(_time, records())) > start, seconds=SECONDS, what="lines of the new file")

    eventually(records, seconds=SECONDS, what="the first line")
    wait_for_label("pod", name, "labels")
    wait_for_label("namespace", NAMESPACE, "namespace_labels")
    rotate()
    support.delete(stack, "pods", "-l", "app=fluentd", namespace="kube-system")
    stopped_at = len(records())
    eventually(lambda: len(records()) > stopped_at, seconds=SECONDS, what="lines from the new Fluentd")
    rotate()
    rotate()
    # The container can exit before the command has returned.
    cluster.try_kubectl("-n", NAMESPACE, "exec", name, "--", "touch", "/tmp/exit")
    lines = eventually(
        lambda: _lines(records()), lambda lines: lines[-1].endswith("last"), seconds=SECONDS, what="the end"
    )
    assert [int(line.split()[0]) for line in lines] == list(range(1, len(lines) + 1))
    _check_metadata(records(), cluster.get("pod", name, namespace=NAMESPACE))
    support.delete(stack, "pod", name, namespace=NAMESPACE)
    print(f"Fluentd shipped {len(lines)} lines")


def _time(record: Object) -> str:
    """The runtime's timestamp with all nine decimals, so that it can be compared as text."""
    seconds, _, fraction = record["time"].removesuffix("Z").partition(".")
    return f"{seconds}.{fraction:0<9}Z"


def _lines(records: list[Object]) -> list[str]:
    """containerd splits the line that is being written during a rotation, and marks its start as partial."""
    ordered = sorted(records, key=_time)
    return "".join(item["message"] + ("" if item["logtag"] == "P" else "\n") for item in ordered).splitlines()


def _check_metadata(records: list[Object], writer: Object) -> None:
    [status] = writer["status"]["containerStatuses"]
    expected = {
        "namespace_name": NAMESPACE,
        "pod_id": writer["metadata"]["uid"],
        "host": writer["spec"]["nodeName"],
        "container_name": status["name"],
        "container_image": status["image"],
    }
    for record in records:
        assert {key: record["kubernetes"].get(key) for key in expected} == expected
        assert status["containerID"].endswith(f"://{record['docker']['container_id']}")


def _start_receiver(stack: Stack) -> None:
    records: list[Object] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            records.extend(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()

        def log_message(self, format: str, *arguments: Any) -> None:
            pass

    server = stack.cleanup.enter_context(ThreadingHTTPServer((stack.host_address, 0), Handler))
    threading.Thread(target=server.serve_forever, name="fluentd-receiver", daemon=True).start()
    stack.cleanup.callback(server.shutdown)
    stack.memory["fluentd"] = {
        "url": f"http://{stack.host_address}:{server.server_port}/",
        "records": records,
    }
