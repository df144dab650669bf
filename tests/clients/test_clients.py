"""Client libraries in four languages work with our API server and kubelet, on a real containerd. Needs root.

Each directory has a program that takes a check and a name, and finds the cluster in ``KUBECONFIG``:

| check | the program |
| --- | --- |
| ``watch`` | prints the type of each event for the ConfigMap with that name, until it is deleted |
| ``apply`` | applies a ConfigMap with that name, as the manager with that name |
| ``logs`` | prints the log of the pod ``target`` |
| ``exec`` | sends a line to ``/script`` in that pod, and prints its output, errors and exit code |
| ``copy`` | copies ``upload`` to ten files in ``/tmp/NAME``, and ``/download`` to ``download`` |
| ``port-forward`` | prints the page ``/page`` from the pod's port 8080 |
"""

import contextlib
import hashlib
import os
import random
import subprocess
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from control_plane.dev import credentials
from tests.clients import programs
from tests.component.kubelet import pods
from tests.component.kubelet.conftest import containerd, node  # noqa: F401
from tests.component.live_apiserver import launcher  # noqa: F401
from tests.support import sessions
from tests.support.waiting import eventually

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
CLIENTS = tuple(programs.BUILD_COMMANDS)
#: Ansible's playbook checks the output itself, and its collection has no watches or port-forwards.
LIBRARIES = tuple(client for client in CLIENTS if client != "ansible")
_POD_SCRIPT = """
mkdir -p /tmp /www && echo content >/www/page && head -c 300000 /dev/urandom >/download
echo 'read line; echo $line; echo error >&2; exit 3' >/script
echo started; exec httpd -f -p 8080 -h /www
"""


class Cluster:
    def __init__(self, node, directory):  # noqa: F811
        self.admin, self._server = node.server.admin, node.server
        certificate, key = map(Path, node.server.authority.issue("admin", ("system:masters",)))
        # The kubeconfig has the form that `kubeforge dev` writes.
        key_pem = credentials.private_key_pem(serialization.load_pem_private_key(key.read_bytes(), None))
        ca = node.server.authority.cafile.read_bytes()
        kubeconfig = directory / "kubeconfig"
        kubeconfig.write_bytes(
            credentials.build_kubeconfig(node.server.url, ca, certificate.read_bytes(), key_pem)
        )
        self.environment = os.environ | {"KUBECONFIG": str(kubeconfig)}

    def run(self, client, check, workspace):
        command = programs.command(client, check, object_name(client, check), workspace)
        result = sessions.run(
            command, timeout=90, cwd=workspace, env=self.environment, stdin=subprocess.DEVNULL
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout.split()

    def shell(self, script):
        return self._server.kubectl("exec", "target", "--", "sh", "-c", script).split()


def object_name(client, check):
    return f"{client}-{check}".replace("_", "-")


@pytest.fixture(scope="module")
def cluster(node, tmp_path_factory):  # noqa: F811
    probe = {"tcpSocket": {"port": 8080}, "periodSeconds": 1}
    node.create(
        "target",
        {"containers": [{"name": "main", "command": pods.shell(_POD_SCRIPT), "readinessProbe": probe}]},
    )
    node.wait_ready("target")
    return Cluster(node, tmp_path_factory.mktemp("clients"))


@pytest.mark.parametrize("client", LIBRARIES)
def test_client_watches_an_object(cluster, client, tmp_path):
    name = object_name(client, "watch")
    assert cluster.admin.post(CONFIG_MAPS, {"metadata": {"name": name}}).status == 201
    command = ["timeout", "120", *programs.command(client, "watch", name, tmp_path)]
    with subprocess.Popen(command, env=cluster.environment, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "ADDED\n"
        cluster.admin.merge_patch(f"{CONFIG_MAPS}/{name}", {"data": {"a": "b"}})
        cluster.admin.request("DELETE", f"{CONFIG_MAPS}/{name}")
        assert process.stdout.read().split() == ["MODIFIED", "DELETED"]
    assert process.returncode == 0


@pytest.mark.parametrize("client", CLIENTS)
def test_client_applies_an_object(cluster, client, tmp_path):
    cluster.run(client, "apply", tmp_path)
    name = object_name(client, "apply")
    applied = cluster.admin.get(f"{CONFIG_MAPS}/{name}").json
    [entry] = applied["metadata"]["managedFields"]
    assert (applied["data"], entry["manager"], entry["operation"]) == ({"a": "b"}, name, "Apply")


@pytest.mark.parametrize("client", CLIENTS)
def test_client_reads_a_log(cluster, client, tmp_path):
    output = cluster.run(client, "logs", tmp_path)
    assert output == ["started"] if client in LIBRARIES else "ok=1" in output


@pytest.mark.parametrize("client", CLIENTS)
def test_client_gets_output_errors_and_exit_code_of_a_command(cluster, client, tmp_path):
    output = cluster.run(client, "exec", tmp_path)
    assert output == ["hello", "error", "3"] if client in LIBRARIES else "ok=1" in output


@pytest.mark.parametrize("client", CLIENTS)
def test_client_copies_files_both_ways(cluster, client, tmp_path):
    content, directory = random.Random(1).randbytes(100_000), f"/tmp/{object_name(client, 'copy')}"
    (tmp_path / "upload").write_bytes(content)
    cluster.shell(f"mkdir {directory}")
    cluster.run(client, "copy", tmp_path)
    expected = [hashlib.sha256(content).hexdigest()] * 10
    # Some clients return before the command has ended.
    script = f"find {directory} -type f | xargs sha256sum"
    with contextlib.suppress(AssertionError):
        eventually(lambda: cluster.shell(script)[::2] == expected, "ten complete files", 15)
    assert cluster.shell(script)[::2] == expected, cluster.shell(f"find {directory} -type f | xargs wc -c")
    downloaded = hashlib.sha256((tmp_path / "download").read_bytes()).hexdigest()
    assert downloaded == cluster.shell("sha256sum /download")[0]


@pytest.mark.parametrize("client", LIBRARIES)
def test_client_forwards_a_port(cluster, client, tmp_path):
    assert cluster.run(client, "port-forward", tmp_path) == ["content"]
