"""One file installs, extends and upgrades a cluster at a site without a network.

The admin host is a network namespace whose only route leads to the machines. It has an empty home directory,
and the distribution's Python. The machines have no Python, and reach neither a mirror nor anything else.
"""

import contextlib
import json
import os
import shutil
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

import yaml

from kubeforge import __version__
from kubeforge.config import software
from kubeforge.providers.local import network
from kubeforge.software.bundle import cache, images, python_dependencies
from tests.e2e import machines
from tests.e2e.cluster import (
    REPOSITORY,
    ROLLOUT_SECONDS,
    Object,
    free_network_prefix,
    kubectl_path,
    kubeforge_command,
    run,
    web_deployment,
)
from tests.support import registry, releases

NAME, NEXT_VERSION = "e2e-air-gap", f"{__version__.rpartition('.')[0]}.99"
_STRIP = "rm -rf /usr/bin/python3* /usr/lib/python3*"


class AdminHost:
    """The site's admin host. `directory` has what the administrator has brought."""

    def __init__(self, directory: Path, namespace: str) -> None:
        self.directory, self._namespace = directory, namespace
        (directory / "home").mkdir(parents=True)

    def shell(self, script: str, expect: int = 0) -> str:
        home = self.directory / "home"
        state = self.directory / ".kubeforge" / NAME
        variables = [
            f"HOME={home}",
            f"PATH={home}/.local/bin:/usr/bin:/bin",
            f"KUBECONFIG={state}/admin.conf",
        ]
        command = ["ip", "netns", "exec", self._namespace, "env", "-i", "-C", self.directory, *variables]
        result = run(*command, "LANG=C.UTF-8", "sh", "-ec", script, seconds=ROLLOUT_SECONDS, expect=expect)
        return result.stdout + result.stderr

    def kubectl(self, arguments: str) -> str:
        """Runs the kubectl that `up` has provided."""
        return self.shell(f".kubeforge/{NAME}/bin/kubectl {arguments}")

    def attempts_to_leave(self) -> int:
        """Counts the connections and packets for which there was no route, DNS queries included."""
        names, values = (line.split() for line in self.shell("grep ^Ip: /proc/net/snmp").splitlines())
        return int(values[names.index("OutNoRoutes")])


@contextlib.contextmanager
def _admin_host(directory: Path, address: str) -> Iterator[AdminHost]:
    namespace, bridge = f"{NAME}-admin", network.Network(cluster=NAME, subnet="").bridge_name
    run("ip", "netns", "add", namespace)
    try:
        run("ip", "link", "add", "kf-air-gap", "type", "veth", "peer", "name", "eth0", "netns", namespace)
        run("ip", "link", "set", "kf-air-gap", "master", bridge, "up")
        for command in (f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up"):
            run("ip", "-n", namespace, *command.split())
        yield AdminHost(directory, namespace)
    finally:
        run("ip", "netns", "delete", namespace)


class Internet:
    """A registry, and a server with a chart repository and the release files."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self.directory, self.files = directory, directory / "files"
        self.files.mkdir(parents=True)
        (directory / "helm").symlink_to(REPOSITORY / ".cache/bin/helm-4.3")
        self.url = stack.enter_context(releases.serve_directory(self.files))
        self.registry = stack.enter_context(contextlib.closing(registry.Registry()))
        self.software = dict(stack.enter_context(releases.software_settings()))
        if builds := os.environ.get("RELEASE_BUILDS"):
            self._mirror_with_tools(Path(builds))

    def _mirror_with_tools(self, builds: Path) -> None:
        for file in builds.iterdir():
            (self.files / file.name).symlink_to(file)
        for program, stand_in in (("kubectl", kubectl_path()), ("crictl", "/bin/true")):
            release = software.Release(program, [*software.PINS[program].releases][-1], releases.ARCH)
            if not (file := self.files / release.url.rpartition("/")[2]).exists():
                shutil.copy(stand_in, file)
            self.software["checksums"][release.checksum_key] = cache.file_digest(file)
        self.software["mirror"] = self.url

    def publish_shop(self, version: str) -> Object:
        """Publishes a chart and its image, and returns the add-on."""
        store, arch = cache.Cache(cache.default_root()), python_dependencies.host_arch()
        test_image = next(image for image in images.IMAGES if image.name == images.BUSYBOX)
        self.registry.add(f"shop/web{version}", "1", images.cached_image_tar(test_image, arch, store, print))
        deployment = web_deployment("shop", 1)
        pod = deployment["spec"]["template"]["spec"]
        pod["containers"][0] |= {"image": f"registry.example.com/shop/web{version}:1"}
        pod["containers"][0].pop("imagePullPolicy", None)
        chart = self.directory / version / "shop"
        (chart / "templates").mkdir(parents=True)
        (chart / "templates/shop.yaml").write_text(json.dumps(deployment))
        (chart / "Chart.yaml").write_text(
            json.dumps({"apiVersion": "v2", "name": "shop", "version": version})
        )
        with tarfile.open(self.files / f"shop-{version}.tgz", "w:gz") as archive:
            archive.add(chart, "shop")
        run(self.directory / "helm", "repo", "index", self.files)
        return {"name": "shop", "chart": {"name": "shop", "repository": self.url, "version": version}}

    def save(self, inventory: Object, file: Path, python_path: Path = REPOSITORY) -> None:
        """Saves with the KubeForge in `python_path`. Only this computer knows the registry's address."""
        inventory = json.loads(json.dumps(inventory))
        mirror = {"mirrors": [f"http://{self.registry.host}"], "fallback": False}
        inventory["all"]["vars"]["kubeforge"]["registries"] = {"registry.example.com": mirror}
        (self.directory / "inventory.yml").write_text(yaml.safe_dump(inventory))
        options = [f"--arch={releases.ARCH}"]
        environment = {"PATH": f"{self.directory}:{os.environ['PATH']}", "PYTHONPATH": str(python_path)}
        command = ["env", "-C", self.directory, *kubeforge_command(), "air-gap", "save", file, *options]
        run(*command, seconds=900, environment=environment)


def _install_next_release(directory: Path) -> Path:
    """Installs this checkout with a higher version, so that an installed KubeForge saves the second file."""
    source = directory / "source"
    for name in ("kubeforge", "control_plane", "playbooks", "requirements", "roles", "templates"):
        shutil.copytree(REPOSITORY / name, source / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "install.sh"):
        shutil.copy(REPOSITORY / name, source)
    module = source / "control_plane/__init__.py"
    module.write_text(module.read_text().replace(f'"{__version__}"', f'"{NEXT_VERSION}"'))
    install = ["pip", "install", "--no-deps", "--python", sys.executable, "--target", directory / "lib"]
    run(python_dependencies.find_uv(), *install, source, seconds=300)
    return directory / "lib"


def test_cluster_is_installed_extended_and_upgraded_from_files(tmp_path: Path) -> None:
    prefix = free_network_prefix()
    addresses = {"cp1": f"{prefix}.11", "w1": f"{prefix}.21"}
    settings: Object = {"name": NAME}
    groups: Object = {"control_plane": {"hosts": {"cp1": {"ansible_host": addresses["cp1"]}}}}
    inventory = {"all": {"vars": {"kubeforge": settings}, "children": groups}}
    with contextlib.ExitStack() as stack:
        internet = Internet(tmp_path / "internet", stack)
        settings["software"] = internet.software | {"air_gap": "site.tar", "system_packages": "bundled"}
        addons = [internet.publish_shop(version) for version in ("1.0.0", "2.0.0")]
        settings["addons"] = addons[1:]
        internet.save(inventory, tmp_path / "second.tar", _install_next_release(tmp_path / "next"))
        settings["addons"] = addons[:1]
        internet.save(inventory, tmp_path / "first.tar")

    with (
        machines.provision_servers(tmp_path, NAME, f"{prefix}.0/24", addresses, "bare") as servers,
        _admin_host(tmp_path / "site", f"{prefix}.5") as admin,
    ):
        for machine in addresses:
            servers.shell(machine, _STRIP)
        servers.add_connection_settings(inventory)
        install = "tar -xf site.tar install.sh && ./install.sh --air-gap site.tar --prefix $HOME/.local"
        shop_pods = "get pods -o jsonpath='{..status.containerStatuses[*].image}'"

        def kubeforge(command: str, expect: int = 0) -> str:
            (admin.directory / "inventory.yml").write_text(yaml.safe_dump(inventory))
            return admin.shell(f"kubeforge {command}", expect)

        shutil.copy(tmp_path / "first.tar", admin.directory / "site.tar")
        admin.shell(install)
        admin.shell("truncate -s -1M site.tar")
        assert "site.tar is damaged: it is truncated" in kubeforge("up", expect=6)
        servers.shell("cp1", "test ! -e /opt/kubeforge")
        (tmp_path / "first.tar").replace(admin.directory / "site.tar")
        kubeforge("doctor")
        output = kubeforge("up")
        assert f"Cluster {NAME} is up" in output and "was not installed" not in output
        admin.kubectl("rollout status deployment/shop --timeout=10s")
        assert "registry.example.com/shop/web1.0.0:1" in admin.kubectl(shop_pods)

        groups["workers"] = {"hosts": {"w1": {"ansible_host": addresses["w1"]}}}
        kubeforge("up")
        admin.kubectl("wait node/w1 --for=condition=Ready --timeout=10s")
        kubeforge("plan")

        settings["addons"] = addons[1:]
        assert "the chart shop 2.0.0" in kubeforge("plan", expect=6)
        (tmp_path / "second.tar").replace(admin.directory / "site.tar")
        assert f"was saved by KubeForge {NEXT_VERSION}" in kubeforge("up", expect=6)
        admin.shell(install)
        assert f"all machines run {NEXT_VERSION}" in kubeforge("up --packages --allow-downtime")
        admin.kubectl("rollout status deployment/shop --timeout=10s")
        assert "registry.example.com/shop/web2.0.0:1" in admin.kubectl(shop_pods)
        kubeforge("status")
        assert admin.attempts_to_leave() == 0
