"""KubeForge installs the computer that it runs on, as cloud-init would run it, and grows from there.

KubeForge itself runs inside a local machine. This computer only installs it there.
"""

import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge.config.images import ImageSettings
from kubeforge.providers.local import podman_containers
from kubeforge.software.bundle import bundles as bundle
from kubeforge.software.bundle import cache, cpython
from kubeforge.state import local as states
from tests.e2e import machines
from tests.e2e.cluster import CHEAP_LOGINS, ON_THIS_DISK, REPOSITORY, Object, run

_ADDRESSES = {"node1": "10.95.0.11", "cp2": "10.95.0.12", "cp3": "10.95.0.13"}
_FOOTPRINT = """
find /etc /opt /srv/tools /usr/local /var/lib/kubeforge /var/lib/kubelet /var/lib/containerd /var/lib/etcd \\
  -name __pycache__ -prune -o -print 2>/dev/null | grep -v '^/etc/.*-$' | sort
ip -o link | cut -d: -f2
ps -eo comm= | grep -E 'kube|containerd|keepalived|haproxy|etcd|pause' || true
"""


class Server:
    """The machine node1, with KubeForge in /srv/tools."""

    def __init__(self, servers: machines.Servers) -> None:
        self.servers = servers
        self._container = podman_containers.container_name(servers.name, "node1")

    def shell(self, script: str) -> str:
        return self.servers.shell("node1", script)

    def copy(self, source: Path, target: str) -> None:
        script = 'tar -C "$0" -c . | "$@"'
        unpack = ("sh", "-ec", f"mkdir -p {target}; tar -x -C {target}")
        run(
            "sh",
            "-c",
            script,
            source,
            *podman_containers.PODMAN,
            "exec",
            "-i",
            self._container,
            *unpack,
            seconds=300,
        )

    def kubeforge(self, user: str, *arguments: str) -> str:
        """Runs it as a service: without a terminal, and for root without HOME."""
        service = ["systemd-run", "--quiet", "--wait", "--pipe", f"--working-directory=/srv/{user}"]
        service += [] if user == "root" else [f"--uid={user}"]
        service += [f"--setenv=XDG_CACHE_HOME=/srv/{user}/cache", "--setenv=COLUMNS=200"]
        command = (*service, "/srv/tools/bin/python", "-m", "kubeforge", *arguments)
        return run(*podman_containers.PODMAN, "exec", self._container, *command, seconds=900).stdout

    def write_inventory(self, user: str, inventory: Object) -> None:
        self.shell(f"printf %s {shlex.quote(yaml.safe_dump(inventory))} >/srv/{user}/inventory.yml")

    def initialize(self, user: str) -> Object:
        """Runs `init`, and adapts its inventory to a machine that cannot download anything."""
        for name in ("locks", "wheels", "images"):
            self.copy(cache.default_root() / name, f"/srv/{user}/cache/kubeforge/{name}")
        self.shell(f"echo mine >/srv/{user}/notes; chown -R {user} /srv/{user}")
        assert f"at {_ADDRESSES['node1']}. Install it" in self.kubeforge(user, "init", "--this-machine")
        inventory: Object = yaml.safe_load(self.shell(f"cat /srv/{user}/inventory.yml"))
        inventory["all"]["vars"]["kubeforge"]["software"]["source"] = "distribution"
        inventory["all"]["vars"]["kubelet"] = ON_THIS_DISK
        self.write_inventory(user, inventory)
        return inventory


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    directory = tmp_path_factory.mktemp("this-machine")
    with machines.provision_servers(directory, "e2e-this", "10.95.0.0/24", _ADDRESSES) as servers:
        server = Server(servers)
        python, state = (
            cpython.pinned(server.shell("uname -m").strip()),
            states.ClusterState(directory / "state"),
        )
        bundle.run([python], ImageSettings(), state, lambda text: None)
        run("sh", REPOSITORY / "scripts/fetch-python.sh", directory / "python", "/srv/python", seconds=600)
        server.copy(directory / "python", "/srv/python")
        uv = Path(sys.executable).with_name("uv")
        options = ("--python", sys.executable, "--target", directory / "site")
        run(uv, "pip", "install", "--quiet", *options, REPOSITORY, seconds=600)
        shutil.rmtree(directory / "site/ziglang")  # It is large, and the images come from the cache.
        site = f"/srv/tools/lib/python{cpython.VERSION}/site-packages"
        server.copy(directory / "site", site)
        server.shell(
            f"/srv/python/bin/python3 -m venv --without-pip /srv/tools; mv {site}/bin/* /srv/tools/bin/"
        )
        server.shell("systemctl stop ssh.socket || true; systemctl stop ssh.service")
        yield server


def test_root_installs_this_machine_and_down_restores_it(server: Server) -> None:
    server.initialize("root")
    before = server.shell(_FOOTPRINT)
    assert f"is up at https://{_ADDRESSES['node1']}:6443" in server.kubeforge("root", "up")
    assert " Ready " in server.kubeforge("root", "status")
    assert "node1 | " in server.kubeforge("root", "logs", "-u", "kubelet")
    assert server.kubeforge("root", "ssh", "node1", "id", "-u") == "0\n"
    for old, new in ((_ADDRESSES["node1"], "10.95.0.51"), ("10.95.0.51", _ADDRESSES["node1"])):
        server.shell(f"ip address del {old}/24 dev eth0; ip address add {new}/24 dev eth0")
        server.shell(f"ip route replace default via 10.95.0.1; sed -i s/{old}/{new}/ /srv/root/inventory.yml")
        output = server.kubeforge("root", "up")
        assert f"node1 moves from {old} to {new}" in output and f"is up at https://{new}:6443" in output
    server.kubeforge("root", "down", "--yes")
    assert set(server.shell(_FOOTPRINT).splitlines()) ^ set(before.splitlines()) == set()
    assert server.shell("cat /srv/root/notes; test -s /srv/root/inventory.yml") == "mine\n"


def test_sudo_user_installs_this_machine_and_grows_it_over_ssh(server: Server) -> None:
    server.shell(
        "useradd -m admin; echo admin:s3cret | chpasswd; echo 'admin ALL=(ALL) ALL' >/etc/sudoers.d/a"
    )
    key = shlex.quote(server.servers.key.read_text())
    server.shell(f"mkdir /srv/admin; umask 077; printf %s {key} >/srv/admin/key")
    inventory = server.initialize("admin")
    hosts = inventory["all"]["children"]["control_plane"]["hosts"]
    hosts["node1"]["ansible_become_password"] = "s3cret"
    server.write_inventory("admin", inventory)
    assert "is up at" in server.kubeforge("admin", "up")

    hosts |= {name: {"ansible_host": _ADDRESSES[name]} for name in ("cp2", "cp3")}
    inventory["all"]["vars"] |= {"ansible_ssh_private_key_file": "/srv/admin/key", **CHEAP_LOGINS}
    inventory["all"]["vars"]["kubeforge"] |= {"datastore": "etcd", "api": {"vip": "10.95.0.100"}}
    server.write_inventory("admin", inventory)
    output = server.kubeforge("admin", "up", "--yes")
    assert "is up at https://10.95.0.100:6443" in output and output.count(" Ready ") == 3

    server.kubeforge("admin", "down", "--yes")
    for name in _ADDRESSES:
        server.servers.shell(name, "test ! -e /etc/kubernetes; test ! -e /opt/kubeforge")
    assert server.shell("cat /srv/admin/notes; find /srv/admin ! -user admin") == "mine\n"
