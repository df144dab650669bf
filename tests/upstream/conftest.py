"""Upstream's own components against our API server. `tests/support/releases.py` says where they are.

One node of upstream's kubelet on a real containerd, upstream's scheduler and controller manager.
"""

import json
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization

from tests.component.conftest import etcd, etcd_server, pki  # noqa: F401  (fixtures)
from tests.component.kubelet.node_machine import Containerd
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.ports import free_port
from tests.support import releases
from tests.support.waiting import eventually

NODE = "upstream"
#: Upstream's components take no address of loopback for their own.
ADDRESS = "10.199.9.1"
_LINK = "kfupstream0"


@pytest.fixture(scope="session")
def programs() -> Path:
    releases.upstream_version()  # fails with a hint if they are missing
    return releases.UPSTREAM


@pytest.fixture(scope="session")
def address() -> Iterator[str]:
    subprocess.run(["ip", "link", "add", _LINK, "type", "bridge"], check=True)
    subprocess.run(["ip", "address", "add", f"{ADDRESS}/32", "dev", _LINK], check=True)
    yield ADDRESS
    subprocess.run(["ip", "link", "delete", _LINK], check=True)


@pytest.fixture(scope="session")
def cluster(launcher: Any, programs: Path, address: str) -> Iterator[Any]:  # noqa: F811
    """Our API server, once a node with upstream's kubelet is ready."""
    directory = Path(tempfile.mkdtemp(prefix="kf-up-"))  # short: sockets lie below
    server = launcher()
    (directory / "containerd").mkdir()
    containerd = Containerd(directory / "containerd")
    running = []
    try:
        for name, arguments in _component_commands(server, directory, containerd).items():
            with (directory / f"{name}.log").open("wb") as log:
                running.append(subprocess.Popen([programs / name, *arguments], stdout=log, stderr=log))
        ready = {"type": "Ready", "status": "True"}

        def is_ready() -> bool:
            response = server.admin.get(f"/api/v1/nodes/{NODE}")
            conditions = response.json["status"].get("conditions", ()) if response.status == 200 else ()
            return any(ready.items() <= condition.items() for condition in conditions)

        try:
            eventually(is_ready, "upstream's node is ready", seconds=90)
        except AssertionError as error:
            logs = (path.read_text()[-3000:] for path in directory.glob("*.log"))
            raise AssertionError("\n".join((str(error), *logs))) from error
        yield server
    finally:
        for process in running:
            process.terminate()
            process.wait(20)
        containerd.close()
        server.stop()
        subprocess.run(["umount", "--recursive", directory / "kubelet"], check=False, capture_output=True)
        subprocess.run(["rm", "-rf", "--one-file-system", directory], check=False)


def _component_commands(server: Any, directory: Path, containerd: Containerd) -> dict[str, list[str]]:
    ca = server.authority
    key = ca._key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (directory / "ca.key").write_bytes(key)

    def component(name: str) -> tuple[str, list[str]]:
        kubeconfig = server.kubeconfig(f"system:{name}")
        flags = [f"--{kind}-kubeconfig={kubeconfig}" for kind in ("authentication", "authorization")]
        flags += ["--bind-address=127.0.0.1", f"--secure-port={free_port()}"]
        return kubeconfig, flags

    manager, manager_flags = component("kube-controller-manager")
    scheduler, scheduler_flags = component("kube-scheduler")
    _write_json(
        directory / "scheduler.json",
        {
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": str(scheduler)},
        },
    )
    certificate, private = ca.issue("kubelet", usage="server", addresses=(ADDRESS,))
    _write_json(
        directory / "kubelet.json",
        {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "port": free_port(),
            "healthzPort": free_port(),
            "failSwapOn": False,
            "evictionHard": {
                "memory.available": "1Mi",
                "nodefs.available": "1Mi",
                "imagefs.available": "1Mi",
            },
            "tlsCertFile": certificate,
            "tlsPrivateKeyFile": private,
            "authentication": {"x509": {"clientCAFile": str(ca.cafile)}},
        },
    )
    return {
        "kube-controller-manager": [
            f"--kubeconfig={manager}",
            *manager_flags,
            f"--root-ca-file={ca.cafile}",
            f"--cluster-signing-cert-file={ca.cafile}",
            f"--cluster-signing-key-file={directory / 'ca.key'}",
            f"--service-account-private-key-file={server.folder / 'sa.key'}",
            "--use-service-account-credentials=true",
        ],
        "kube-scheduler": [f"--config={directory / 'scheduler.json'}", *scheduler_flags],
        "kubelet": [
            f"--config={directory / 'kubelet.json'}",
            f"--kubeconfig={server.kubeconfig(f'system:node:{NODE}', 'system:nodes')}",
            f"--container-runtime-endpoint=unix://{containerd.socket}",
            f"--root-dir={directory / 'kubelet'}",
            f"--cert-dir={directory / 'pki'}",
            f"--hostname-override={NODE}",
            f"--node-ip={ADDRESS}",
        ],
    }


def _write_json(path: Path, configuration: dict[str, Any]) -> None:
    path.write_text(json.dumps(configuration))
