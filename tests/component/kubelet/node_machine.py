"""A real containerd with our own images, and a real kubelet on it, for component tests.

Everything uses one temporary directory and its own cgroup, bridge and ports, and is removed afterwards.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from kubeforge.software.bundle import cache, images, python_dependencies
from tests.component.live_apiserver import RunningServer
from tests.ports import free_port
from tests.support import short_periods
from tests.support.waiting import eventually

NODE = "node-under-test"
BRIDGE = "kltest0"
_ROOT = Path(__file__).parents[3]

_CONTAINERD = """
version = 2
root = "{folder}/root"
state = "{folder}/state"
[grpc]
  address = "{folder}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause}"
  restrict_oom_score_adj = true
  enable_cdi = true
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "{folder}/cni"
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "{folder}/certs.d"
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "native"
[plugins."io.containerd.internal.v1.opt"]
  path = "{folder}/opt"
"""


def unmount_below(directory: Path) -> None:
    """Unmounts what a failed test left behind, which would prevent removing the directory."""
    for line in reversed(Path("/proc/self/mountinfo").read_text().splitlines()):
        point = line.split()[4]
        if point.startswith(f"{directory}/"):
            subprocess.run(["umount", "-l", point], check=False)


class Containerd:
    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self.socket = directory / "containerd.sock"
        (directory / "cni").mkdir()
        network = {
            "cniVersion": "0.4.0",
            "name": BRIDGE,
            "plugins": [
                {
                    "type": "bridge",
                    "bridge": BRIDGE,
                    "isGateway": True,
                    "ipam": {
                        "type": "host-local",
                        "ranges": [[{"subnet": "10.199.8.0/24"}]],
                        "dataDir": str(directory / "ipam"),
                    },
                }
            ],
        }
        (directory / "cni" / "10-test.conflist").write_text(json.dumps(network))
        (directory / "config.toml").write_text(_CONTAINERD.format(folder=directory, pause=images.PAUSE))
        self.start()
        store = cache.Cache(_ROOT / ".cache" / "bundle")
        for image in images.IMAGES:
            tar = images.cached_image_tar(image, python_dependencies.host_arch(), store, lambda _: None)
            self.ctr("images", "import", str(tar))

    def start(self) -> None:
        with (self.folder / "containerd.log").open("ab") as log:
            self.process = subprocess.Popen(
                ["containerd", "-c", str(self.folder / "config.toml")], stdout=log, stderr=log
            )
        eventually(lambda: self.ctr("version", check=False).returncode == 0, "containerd answers")

    def ctr(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        command = ["ctr", "--address", str(self.socket), "--namespace", "k8s.io", *arguments]
        return subprocess.run(command, check=check, capture_output=True, text=True, timeout=60)

    def close(self) -> None:
        for line in self.ctr("tasks", "list", check=False).stdout.splitlines()[1:]:
            self.ctr("tasks", "kill", "--signal", "SIGKILL", line.split()[0], check=False)
        eventually(
            lambda: "RUNNING" not in self.ctr("tasks", "list", check=False).stdout, "all containers are dead"
        )
        for line in self.ctr("containers", "list", check=False).stdout.splitlines()[1:]:
            self.ctr("tasks", "delete", "--force", line.split()[0], check=False)
            self.ctr("containers", "delete", line.split()[0], check=False)
        self.process.terminate()
        self.process.wait(60)
        self._kill_orphaned_shims()
        unmount_below(self.folder)
        subprocess.run(["ip", "link", "delete", BRIDGE], check=False, capture_output=True)

    def _kill_orphaned_shims(self) -> None:
        """Kills the shims of containers that containerd lost track of when it restarted."""
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                arguments = path.read_bytes().split(b"\0")
                if b"containerd-shim" in arguments[0] and str(self.socket).encode() in arguments:
                    os.kill(int(path.parent.name), signal.SIGKILL)


def credential_provider_flags(directory: Path, registry: str) -> tuple[str, str]:
    """Flags for a credential provider that has credentials for the registry path ``provided``."""
    directory.mkdir()
    protocol = {"apiVersion": "credentialprovider.kubelet.k8s.io/v1"}
    auth = {f"{registry}/provided": {"username": "robot", "password": "pw"}}
    response = {"kind": "CredentialProviderResponse", **protocol, "cacheKeyType": "Registry", "auth": auth}
    (directory / "robot").write_text(f"#!/bin/sh\ngrep -q '/provided/' && echo '{json.dumps(response)}'\n")
    (directory / "robot").chmod(0o755)
    provider = {"name": "robot", "matchImages": [f"{registry}/provided"], "defaultCacheDuration": "1h"}
    head = {"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig"}
    (directory / "config.json").write_text(json.dumps({**head, "providers": [{**provider, **protocol}]}))
    config = f"--image-credential-provider-config={directory}/config.json"
    return config, f"--image-credential-provider-bin-dir={directory}"


class Node:
    """One kubelet process. ``start`` and ``stop`` may be called repeatedly.

    Tests may run an image registry on ``registry_port``.
    """

    def __init__(self, directory: Path, containerd: Containerd, server: RunningServer) -> None:
        self.folder = directory
        self.server = server
        self.manifests = directory / "manifests"
        self.manifests.mkdir()
        self.process: subprocess.Popen[bytes] | None = None
        self.registry_port = free_port()
        self._providers = credential_provider_flags(
            directory / "providers", f"127.0.0.1:{self.registry_port}"
        )
        certificate, key = server.authority.issue("kubelet", usage="server")
        self.config: dict[str, Any] = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{containerd.socket}",
            "staticPodPath": str(self.manifests),
            # The kubelet removes the logs of pods that it does not know.
            "podLogsDir": str(directory / "logs"),
            "cgroupRoot": "/kltest",
            "address": "127.0.0.1",
            "port": free_port(),
            "healthzPort": free_port(),
            "clusterDNS": ["10.96.0.10"],
            "clusterDomain": "cluster.local",
            "failSwapOn": False,
            "oomScoreAdj": 10,
            "evictionHard": {
                "memory.available": "1Mi",
                "nodefs.available": "1Mi",
                "imagefs.available": "1Mi",
            },
            "tlsCertFile": certificate,
            "tlsPrivateKeyFile": key,
            "authentication": {"x509": {"clientCAFile": str(server.authority.cafile)}},
        }

    def start(self, *flags: str, periods: Mapping[str, float] | None = None) -> None:
        """``periods`` replaces constants that have no setting; see `tests/support/short_periods.py`."""
        path = self.folder / "config.yaml"
        path.write_text(json.dumps(self.config))
        arguments = [
            f"--config={path}",
            f"--root-dir={self.folder}/kubelet",
            f"--cert-dir={self.folder}/pki",
            f"--hostname-override={NODE}",
            "--node-ip=127.0.0.1",
            "--v=4",
            *self._providers,
            *(flags or (f"--kubeconfig={self.server.kubeconfig(f'system:node:{NODE}', 'system:nodes')}",)),
        ]
        with (self.folder / "kubelet.log").open("ab") as log:
            self.process = subprocess.Popen(
                [*short_periods.command("control_plane.node.kubelet", periods), *arguments],
                stdout=log,
                stderr=log,
                cwd=_ROOT,
                env={**os.environ, "PYTHONPATH": str(_ROOT)},
            )

    @property
    def log(self) -> str:
        return (self.folder / "kubelet.log").read_text()

    def stop(self) -> int:
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(60)

    # ---- the API
    def object(self, path: str) -> dict[str, Any] | None:
        response = self.server.admin.get(path)
        return response.json if response.status == 200 else None

    def pod(self, name: str, namespace: str = "default") -> dict[str, Any]:
        return self.object(f"/api/v1/namespaces/{namespace}/pods/{name}") or {}

    def create(self, name: str, spec: dict[str, Any], **metadata: Any) -> None:
        """Creates a pod that is bound to this node and has a shell."""
        for container in (*spec.get("initContainers", ()), *spec["containers"]):
            container.setdefault("image", images.BUSYBOX)
            container.setdefault("imagePullPolicy", "Never")
        body = {"metadata": {"name": name, **metadata}, "spec": {"nodeName": NODE, **spec}}
        response = self.server.admin.post("/api/v1/namespaces/default/pods", body)
        assert response.status == 201, response.body

    def wait(self, name: str, predicate: Callable[[dict[str, Any]], Any], description: str) -> dict[str, Any]:
        def matching_pod() -> dict[str, Any] | None:
            pod = self.pod(name)
            return pod if pod and predicate(pod) else None

        try:
            return eventually(matching_pod, f"pod {name}: {description}")
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.pod(name).get('status')}\n{self.log[-3000:]}") from error

    def wait_ready(self, name: str) -> dict[str, Any]:
        return self.wait(name, is_ready, "Ready")

    def delete(self, name: str, grace: int = 1) -> None:
        path = f"/api/v1/namespaces/default/pods/{name}?gracePeriodSeconds={grace}"
        assert self.server.admin.request("DELETE", path).status == 200

    def wait_until_deleted(self, name: str) -> None:
        eventually(lambda: not self.pod(name), f"pod {name} is gone")

    def delete_all_pods(self) -> None:
        """Deletes the pods left by a module's tests, because other tests inspect all pods on the node."""
        path = "/api/v1/namespaces/default/pods"
        names = [item["metadata"]["name"] for item in (self.object(path) or {})["items"]]
        for name in names:
            self.delete(name)
        for name in names:
            self.wait_until_deleted(name)

    def close(self) -> None:
        if self.process is not None and self.process.poll() is None:
            self.stop()
        unmount_below(self.folder)
        for controller in Path("/sys/fs/cgroup").iterdir():
            for base, _, _ in os.walk(controller / "kltest", topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(base)
        shutil.rmtree(self.folder / "kubelet", ignore_errors=True)


def is_ready(pod: dict[str, Any]) -> bool:
    conditions = pod.get("status", {}).get("conditions", ())
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)
