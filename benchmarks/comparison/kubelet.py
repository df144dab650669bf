"""A kubelet with 110 pods on a private containerd, whose CPU time is not counted.

Each pod has a readiness probe and a service account token. The exec rows are the sum of the kubelet and the
API server, so each side uses its own API server here. ``kubectl cp`` is an exec of ``tar``.
"""

import contextlib
import json
import os
import shlex
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import measure

from comparison import cluster
from comparison.client import Job, write
from comparison.side import Failure, Side
from kubeforge.software.bundle import cache, images, python_dependencies
from tests.component import netns
from tests.component.apiserver.running_server import RunningServer, find_kubectl
from tests.component.kubelet.node_machine import NODE, Containerd, Node, is_ready
from tests.support import dataset

TITLE, PROGRAM, PEER = "Kubelet", "kubelet", "kubelet"
NEEDS_ROOT = True
ROWS = {
    "pods-start": "Start one of 110 pods",
    "pods-idle": "One second with 110 running pods",
    "exec-spdy-out": "1 MiB from `exec` or `cp`, SPDY, with the API server",
    "exec-spdy-in": "1 MiB into `exec` or `cp`, SPDY, with the API server",
    "exec-websocket-out": "1 MiB from `exec` or `cp`, WebSocket, with the API server",
    "exec-websocket-in": "1 MiB into `exec` or `cp`, WebSocket, with the API server",
    "memory": "RSS with 110 pods",
}
#: Upstream's kubelet sets these for the whole host.
_SYSCTLS = (
    *("vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops"),
    *("kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes"),
)


def run(side: Side, directory: Path) -> None:
    for image in images.IMAGES:  # Building them may need the network.
        images.cached_image_tar(
            image,
            python_dependencies.host_arch(),
            cache.Cache(measure.ROOT / ".cache/bundle"),
            lambda _: None,
        )
    with contextlib.ExitStack() as stack:
        cgroup = stack.enter_context(_temporary_cgroup(directory.name))
        stack.enter_context(cluster.isolated_namespaces())
        server, send = stack.enter_context(
            cluster.running_api_server(shlex.join(side.program("kube-apiserver")))
        )
        runtime = stack.enter_context(contextlib.closing(Containerd(directory)))
        _hide_host_state(directory)
        config = Node(directory, runtime, server).config
        config |= {"cgroupRoot": cgroup, "imageGCHighThresholdPercent": 100, "maxPods": 250}
        config["failCgroupV1"] = False  # Upstream's default is to exit on such a host.
        config["address"] = cluster.NODE_ADDRESS
        serving = server.authority.issue("kubelet", usage="server", addresses=(cluster.NODE_ADDRESS,))
        config["tlsCertFile"], config["tlsPrivateKeyFile"] = serving
        (directory / "kubelet.json").write_text(json.dumps(config))
        arguments = [
            *(f"--config={directory / 'kubelet.json'}", f"--root-dir={directory / 'kubelet'}"),
            *(f"--hostname-override={NODE}", f"--node-ip={cluster.NODE_ADDRESS}"),
            f"--kubeconfig={server.kubeconfig(f'system:node:{NODE}', 'system:nodes')}",
            *(f"--cert-dir={directory / 'pki'}", f"--volume-plugin-dir={directory / 'plugins'}"),
        ]
        stack.enter_context(side.running(arguments, directory / "log"))
        ca = {
            "metadata": {"name": "kube-root-ca.crt"},
            "data": {"ca.crt": server.authority.cafile.read_text()},
        }
        send(Job([write("POST", f"/api/v1/namespaces/{cluster.NAMESPACE}/configmaps", ca)]))
        side.wait(
            lambda: any(map(is_ready, cluster.list_items(server, "/api/v1/nodes"))), "the node is Ready"
        )

        def start_pods(numbers: range) -> None:
            send(Job([write("POST", cluster.PODS, _build_pod(number)) for number in numbers]))
            side.wait(
                lambda: all(map(is_ready, cluster.list_items(server, cluster.PODS))), "pods are Ready", 1
            )

        start_pods(range(1))
        for row in ROWS:
            if row.startswith("exec") and side.has_selected_rows(row):
                _measure_exec_stream(side, server, row)
        if side.has_selected_rows("pods", "memory"):
            remaining = range(1, min(side.scaled(110, 2), config["maxPods"]))
            with side.measure_cpu("pods-start", len(remaining)):
                start_pods(remaining)
            time.sleep(5)
            seconds = side.scaled(30, 10)
            with side.measure_cpu("pods-idle", seconds):
                time.sleep(seconds)
            side.record_memory()


def _build_pod(number: int) -> dataset.Object:
    container = {
        "name": "web",
        "image": images.BUSYBOX,
        "imagePullPolicy": "Never",
        "command": ["httpd", "-f", "-p", "8080", "-h", "/etc"],
        "readinessProbe": {"httpGet": {"path": "/hostname", "port": 8080}, "timeoutSeconds": 10},
        "resources": {"requests": {"cpu": "5m", "memory": "8Mi"}},
        "volumeMounts": [{"name": "token", "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}],
    }
    # The usual token volume is spelled out, because a peer with OpenShift's patches adds a source to it.
    sources = [
        {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
        {"configMap": {"name": "kube-root-ca.crt"}},
        {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}},
    ]
    spec = {
        "nodeName": NODE,
        "serviceAccountName": "workload",
        "automountServiceAccountToken": False,
        "containers": [container],
        "volumes": [{"name": "token", "projected": {"sources": sources}}],
    }
    return {"metadata": {"name": f"web-{number}"}, "spec": spec}


def _measure_exec_stream(side: Side, server: RunningServer, row: str) -> None:
    if (kubectl := find_kubectl()) is None:
        raise Failure("kubectl was not found. `make bench` installs it.")
    command = [kubectl, f"--kubeconfig={server.kubeconfig()}", f"--cache-dir={server.folder / 'cache'}"]
    command += ["exec", "-i", f"--namespace={cluster.NAMESPACE}", "web-0", "--", "sh", "-c"]
    environment = {**os.environ, "KUBECTL_REMOTE_COMMAND_WEBSOCKETS": str("websocket" in row).lower()}

    def transfer_over_exec(mebibytes: int) -> None:
        data = bytes(mebibytes << 20)
        if row.endswith("-in"):
            script, stdin, expected = "cat >/dev/null && echo done", data, b"done\n"
        else:
            script, stdin, expected = f"dd if=/dev/zero bs=1M count={mebibytes}", b"", data
        result = subprocess.run(
            [*command, script], input=stdin, env=environment, capture_output=True, timeout=300
        )
        if result.stdout != expected:
            raise Failure(f"{row} returned {len(result.stdout)} of {len(expected)} bytes: {result.stderr!r}")

    transfer_over_exec(1)
    size = side.scaled(128, 32)
    with side.measure_cpu(row, size, server.process.pid):
        transfer_over_exec(size)


def _hide_host_state(directory: Path) -> None:
    """Covers the host-wide paths that a kubelet writes to, in this mount namespace only."""
    Path("/run/netns").mkdir(exist_ok=True)
    for path in ("/var/log", "/var/lib", "/run/netns"):
        netns.run("mount", "-t", "tmpfs", "tmpfs", path)
    for sysctl in (Path("/proc/sys", name) for name in _SYSCTLS):
        (directory / sysctl.name).write_text(sysctl.read_text())
        netns.run("mount", "--bind", str(directory / sysctl.name), str(sysctl))


@contextlib.contextmanager
def _temporary_cgroup(name: str) -> Iterator[str]:
    """Creates a cgroup in each hierarchy, and removes it with its children afterwards."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    roots = [Path(point, name) for _, point, kind, *_ in mounts if kind in ("cgroup", "cgroup2")]
    roots = [root for root in roots if root.is_relative_to("/sys/fs/cgroup")]
    try:
        for root in roots:
            root.mkdir()
        yield f"/{name}"
    finally:
        for root in roots:
            for path, _, _ in os.walk(root, topdown=False):
                os.rmdir(path)
