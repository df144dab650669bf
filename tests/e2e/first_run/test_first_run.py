"""The commands of the README and the tutorial work as they are printed, for a sudo user on a bare machine.

The machines have empty caches, and reach only the package mirror, conda-forge and PyPI. So the test
sets `software` in each inventory: containerd comes from the distribution, and the tools from a directory.
"""

import contextlib
import json
import os
import re
import shlex
import shutil
import tarfile
import urllib.parse
from collections.abc import Iterator, Mapping
from pathlib import Path

import yaml
from pip._internal.models.index import PyPI

from kubeforge.config import schema, software
from kubeforge.providers.local import podman_containers
from kubeforge.software.bundle import cache, cpython, pip_settings
from tests.e2e import machines
from tests.e2e.cluster import (
    ON_THIS_DISK,
    REPOSITORY,
    ROLLOUT_SECONDS,
    Object,
    container,
    free_network_prefix,
    kubectl_path,
    run,
    workload,
)
from tests.support import egress, releases

_CLONE = "/home/admin/kubeforge"


class Server:
    """The machine `first`, on which the user `admin` has a clone of the repository."""

    def __init__(self, servers: machines.Servers) -> None:
        self.servers = servers
        self._exec = (*podman_containers.PODMAN, "exec", "-i")
        self._exec += (podman_containers.container_name(servers.name, "first"),)
        self.software: Object = {}

    def as_user(self, script: str, text: str | None = None) -> str:
        """Runs a script in the clone, in a login shell."""
        command = ("su", "--login", "admin", "--command", f"set -e; cd {_CLONE}\n{script}")
        return run(*self._exec, *command, text=text, seconds=ROLLOUT_SECONDS).stdout

    def copy(self, source: Path, target: str) -> None:
        unpack = ("sh", "-ec", f"mkdir -p {target}; tar -x -C {target}; chown -R admin: {target}")
        run("sh", "-c", 'tar -C "$0" -c . | "$@"', source, *self._exec, *unpack, seconds=300)

    def add_clone(self, directory: Path) -> None:
        for name in run("git", "-C", REPOSITORY, "ls-files", "-z").stdout.rstrip("\0").split("\0"):
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(REPOSITORY / name, directory / name, follow_symlinks=False)
        self.copy(directory, _CLONE)

    def add_tool_mirror(self, directory: Path) -> None:
        """Provides the tests' kubectl, and `true` as crictl."""
        directory.mkdir()
        version = schema.ClusterSettings().kubernetes_version
        kubectl, crictl = (software.Release(name, version, releases.ARCH) for name in ("kubectl", "crictl"))
        files = {release: directory / release.url.rpartition("/")[2] for release in (kubectl, crictl)}
        shutil.copy(kubectl_path(), files[kubectl])
        with tarfile.open(files[crictl], "w:gz", dereference=True) as archive:
            archive.add("/bin/true", "crictl")
        self.copy(directory, "/srv/mirror")
        checksums = {release.checksum_key: cache.file_digest(file) for release, file in files.items()}
        self.software = {"source": "distribution", "mirror": "/srv/mirror", "checksums": checksums}

    def add_package_index(self, index: str) -> None:
        """Gives the machine this computer's index, and the CAs that it may need."""
        self.as_user("sudo tee /etc/pip.conf", f"[global]\nindex-url = {index}\n")
        certificates = Path("/etc/ssl/certs/ca-certificates.crt").read_text()
        self.as_user("sudo tee /usr/local/share/ca-certificates/host.crt", certificates)
        self.as_user("sudo update-ca-certificates")


@contextlib.contextmanager
def bare_server(directory: Path, name: str, hosts: Mapping[str, int]) -> Iterator[Server]:
    prefix = free_network_prefix()
    subnet, addresses = f"{prefix}.0/24", {host: f"{prefix}.{number}" for host, number in hosts.items()}
    index = pip_settings.read(os.environ).get("index-url", PyPI.simple_url)
    index_hosts = [str(urllib.parse.urlsplit(index).hostname)]
    index_hosts += [PyPI.file_storage_domain] if index_hosts == [PyPI.netloc] else []
    index_hosts += [str(urllib.parse.urlsplit(cpython.CHANNEL).hostname)]
    with machines.provision_servers(directory, name, subnet, addresses, "bare", mirror=True) as servers:
        release = os.environ.get("E2E_RELEASE") or "bookworm"
        egress.restrict_egress(name, subnet, mirror_for=release, hosts=index_hosts)
        servers.add_sudo_user("admin")
        server = Server(servers)
        server.add_clone(directory / "clone")
        server.add_tool_mirror(directory / "mirror")
        server.add_package_index(index)
        server.as_user("test ! -e ~/.cache; if command -v kubectl || command -v make; then exit 1; fi")
        yield server


def _readme_commands() -> list[str]:
    blocks = re.findall(r"(?:^    .+\n)+", (REPOSITORY / "README.md").read_text(), re.MULTILINE)
    return next(block for block in blocks if "--this-machine" in block).splitlines()


def _application() -> str:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": spec}
    template = {
        "terminationGracePeriodSeconds": 0,
        "containers": [container("sleep", "infinity", volumeMounts=[{"name": "data", "mountPath": "/data"}])],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
    }
    return json.dumps(pvc) + json.dumps(
        workload("Deployment", "app", template, strategy={"type": "Recreate"})
    )


def test_readme_commands_give_a_cluster_whose_application_survives_the_first_worker(tmp_path: Path) -> None:
    with bare_server(tmp_path, "e2e-readme", {"first": 11, "second": 12}) as server:
        for command in _readme_commands():
            output = server.as_user(f"exec 2>&1\n{command}")
            if " init " in command:
                inventory = yaml.safe_load(server.as_user("cat inventory.yml"))
                inventory["all"]["vars"]["kubeforge"]["software"] = server.software
                inventory["all"]["vars"]["kubelet"] = ON_THIS_DISK
                server.as_user("cat >inventory.yml", yaml.safe_dump(inventory))
            assert not re.search(r"warning: .*(backup|was not installed)", output)
        assert re.search(r"^first +Ready ", output, re.MULTILINE)
        libraries = server.as_user("ls /usr/local/lib/kubeforge/lib/*/site-packages").split()
        assert "ansible" in libraries and not {"pytest", "mypy", "pulumi_aws"} & set(libraries)

        wait = "kubectl rollout status deployment/app --timeout=300s"
        server.as_user(f"kubectl create -f -; {wait}", _application())
        server.as_user("kubectl exec deployment/app -- sh -c 'echo kept >/data/file'")

        worker = {"ansible_host": server.servers.addresses["second"], "ansible_user": "admin"}
        worker["ansible_ssh_private_key_file"] = "/home/admin/.ssh/id_ed25519"  # also for a run with sudo
        inventory["all"]["children"]["workers"] = {"hosts": {"second": worker}}
        server.as_user("umask 077; cat >~/.ssh/id_ed25519", server.servers.key.read_text())
        server.as_user("cat >inventory.yml", yaml.safe_dump(inventory))
        server.as_user("kubeforge up")
        server.servers.shell("second", "crictl")

        server.as_user(f"kubectl rollout restart deployment/app; {wait}")
        assert server.as_user("kubectl exec deployment/app -- cat /data/file") == "kept\n"

        server.as_user("sudo kubeforge status")
        assert server.as_user("kubeforge status").count(" Ready ") >= 2
        server.as_user("kubeforge down --yes; ./install.sh --uninstall")
        for machine in ("first", "second"):
            assert server.servers.shell(machine, "ls /usr/local/bin") == ""


def test_tutorial_commands_work_for_a_sudo_user(tmp_path: Path) -> None:
    steps = re.findall(r"^```sh\n(.*?)^```", (REPOSITORY / "docs/tutorial.md").read_text(), re.S | re.M)
    with bare_server(tmp_path, "e2e-tutorial", {"first": 11}) as server:
        # The machine's root is an overlay, on which podman cannot put another one.
        server.servers.shell(
            "first", "mkdir /opt/storage /var/lib/containers; mount --bind /opt/storage /var/lib/containers"
        )
        setting = shlex.quote(f"/provider: local/a\\      software: {json.dumps(server.software)}")
        steps.insert(2, f"sed -i {setting} inventory.yml\n")
        output = server.as_user("".join(steps))
    assert re.search(r"^hello-\w+-\w+", output, re.MULTILINE)
    assert "Cluster tutorial is gone" in output
