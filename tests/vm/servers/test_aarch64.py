"""A single-node cluster on an emulated aarch64 server, installed from this computer."""

import json
import shutil
import time
from collections.abc import Iterator

import pytest

from kubeforge.providers.local import command, image
from tests.e2e.cluster import Cluster, container, pod, service, web_deployment
from tests.vm import machine, qemu
from tests.vm.machine import NODE, SLOW

_RELEASE = "trixie"
#: apt is slow under emulation, so the server has the packages that `up` would install.
_PACKAGES = ("linux-image-cloud-arm64", *(set(image.SERVICE_PACKAGES) - {"haproxy", "keepalived"}))


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[qemu.Server]:
    if not shutil.which("qemu-system-aarch64") or not command.succeeds(["arch-test", "arm64"]):
        pytest.skip("needs qemu-system-arm, arch-test, and qemu-user-static registered with binfmt_misc")
    directory = tmp_path_factory.mktemp("aarch64")
    qemu.copy_installation(_RELEASE, "arm64", sorted(_PACKAGES), directory / "tree")
    server = qemu.Server(directory, "aarch64", "10.79.205")
    with server.running(directory / "tree", _RELEASE, "arm64"):
        yield server


@pytest.fixture(scope="module")
def cluster(server: qemu.Server) -> Cluster:
    variables = {"ansible_user": "root", "ansible_ssh_private_key_file": str(server.key)}
    settings = {"name": server.name, "component_flags": machine.WITHOUT_LEADER_ELECTION}
    children = {"control_plane": {"hosts": {NODE: {"ansible_host": server.address}}}}
    inventory = {"all": {"vars": variables | {"kubeforge": settings}, "children": children}}
    installed = Cluster(server.directory, server.name, inventory)
    server.run_shell(f"date --set=@{time.time():.0f}")  # Its clock falls behind while it is busy.
    machine.up(installed)
    return installed


def test_aarch64_node_reports_arm64_and_is_healthy(cluster: Cluster) -> None:
    node = cluster.get("node", NODE)
    assert node["status"]["nodeInfo"]["architecture"] == "arm64"
    assert node["metadata"]["labels"]["kubernetes.io/arch"] == "arm64"
    assert node["status"]["capacity"]["cpu"] == "1"
    assert json.loads(cluster.kubectl("get", "--raw=/version"))["platform"] == "linux/arm64"
    assert json.loads(cluster.kubeforge("status", "-o", "json", seconds=SLOW).stdout)["healthy"]


def test_kubectl_reads_the_native_encoders_protobuf(cluster: Cluster, server: qemu.Server) -> None:
    """On this CPU, the encoder finds quotes and backslashes without SSE2."""
    assert "encoding protobuf with" in server.run_shell("journalctl --unit=kube-apiserver --output=cat")
    # One at each position of a vector of 16 bytes.
    text = "".join(f'{"a" * count}"{"b" * count}\\' for count in range(33))
    cluster.kubectl("create", "configmap", "quoted", "--from-file=text=/dev/stdin", text=text, seconds=SLOW)
    described = cluster.try_kubectl("describe", "configmap", "quoted", "--v=8", seconds=SLOW)
    assert "Content-Type: application/vnd.kubernetes.protobuf" in described.stderr
    assert text in described.stdout


def test_a_pod_with_a_seccomp_profile_and_a_volume_reaches_a_service(cluster: Cluster) -> None:
    mounts = [{"name": "data", "mountPath": "/data", "subPath": "part"}]
    client = pod(
        "client",
        container("nettool", "probe", "web=http://web/", volumeMounts=mounts),
        restartPolicy="OnFailure",
        securityContext={"seccompProfile": {"type": "RuntimeDefault"}, "fsGroup": 1000},
        volumes=[{"name": "data", "emptyDir": {"medium": "Memory"}}],
    )
    cluster.apply(web_deployment("web", 1), service("web"), client, namespace="default")
    cluster.wait("pod/client", condition="jsonpath={.status.phase}=Succeeded", seconds=SLOW)
    assert cluster.kubectl("logs", "client", seconds=SLOW).startswith("OK web: web-")
    assert "OK" in cluster.kubectl(
        "exec", "deployment/web", "--", "nettool", "probe", "web=http://web/", seconds=SLOW
    )


def test_backup_is_taken_and_verified_on_aarch64(cluster: Cluster) -> None:
    file = cluster.inventory.with_name("backup.tar")
    cluster.kubeforge("backup", str(file), seconds=SLOW)
    cluster.kubeforge("backup", "--verify", str(file), seconds=SLOW)
