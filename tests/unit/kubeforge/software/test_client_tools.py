"""kubectl and crictl are provided where they are missing, and their failures are only warnings."""

import functools
import platform
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest
import yaml

from kubeforge.cli import up
from kubeforge.commands import tool_installation
from kubeforge.config import software
from kubeforge.inventory import load
from kubeforge.software import client_tools
from kubeforge.software.bundle import cache
from kubeforge.state import local as states
from tests.support import releases
from tests.support.ssh_server import SshServer

CRICTL = f"crictl-v1.37.0-linux-{releases.ARCH}.tar.gz"


class Site:
    """One machine, whose root directory is `root`, and a mirror in which both tools are `echo`."""

    def __init__(self, directory, port):
        self.directory, self.root, self.mirror = directory, directory / "root", directory / "mirror"
        self.state = states.ClusterState(directory / "state")
        self.mirror.mkdir()
        shutil.copy("/bin/echo", self.mirror / "kubectl")
        with tarfile.open(self.mirror / CRICTL, "w:gz", dereference=True) as archive:
            archive.add("/bin/echo", "crictl")
        checksums = {
            f"{release}-{releases.ARCH}": cache.file_digest(self.mirror / name)
            for release, name in (("kubectl-1.37.4", "kubectl"), ("crictl-1.37.0", CRICTL))
        }
        self.settings = {"software": {"mirror": "mirror", "checksums": checksums}}
        self.host = {"ansible_host": "127.0.0.1", "ansible_port": port, "ansible_password": "secret"}

    def install(self, names=("cp1",)):
        hosts = {"cp1": self.host | {"kubeforge_address": "192.0.2.11"}}
        content = {"vars": {"kubeforge": self.settings}, "children": {"control_plane": {"hosts": hosts}}}
        (self.directory / "inventory.yml").write_text(yaml.safe_dump({"all": content}))
        inventory = load.load(self.directory / "inventory.yml")
        return tool_installation.run(inventory, dict.fromkeys(names, platform.machine()), self.state, str)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    for name in ("needs_script", "install_script"):
        script = functools.partial(getattr(client_tools, name), root=str(tmp_path / "root"))
        monkeypatch.setattr(client_tools, name, script)
    server = SshServer({})
    yield Site(tmp_path, server.port)
    server.close()


def output_of(program):
    return subprocess.check_output([program, "works"], text=True)


def test_tools_are_installed_once_and_replace_their_older_versions(site):
    old = site.root / "opt/kubeforge/software/crictl-1.36.0-abc"
    old.mkdir(parents=True)
    assert site.install() == []
    programs = [site.state.kubectl, site.root / "usr/local/bin/kubectl", site.root / "usr/local/bin/crictl"]
    assert [output_of(program) for program in programs] == ["works\n"] * 3
    assert not old.exists()
    before = [program.stat().st_ctime_ns for program in programs]
    assert site.install() == []
    assert [program.stat().st_ctime_ns for program in programs] == before


def test_users_own_tools_are_neither_replaced_nor_shadowed(site):
    for path in (site.root / "usr/local/bin/kubectl", site.root / "usr/bin/crictl"):
        path.parent.mkdir(parents=True)
        path.write_text("mine")
    assert site.install() == []
    assert [path.read_text() for path in site.root.rglob("*ctl")] == ["mine", "mine"]


def test_missing_and_wrong_files_give_one_warning_each(site):
    (site.mirror / "kubectl").write_text("tampered")
    (site.mirror / CRICTL).unlink()
    kubectl, crictl = site.install()
    assert kubectl.startswith("kubectl was not installed") and "has the checksum" in kubectl
    assert crictl.startswith("crictl was not installed") and "software.mirror" in crictl
    assert not site.state.kubectl.exists() and not site.root.exists()


def test_unreachable_machine_gives_a_warning(site):
    site.host["ansible_password"] = "wrong"
    assert [warning.partition(":")[0] for warning in site.install()] == [
        "kubectl was not installed on cp1",
        "crictl was not installed on cp1",
    ]


def test_other_version_uses_the_published_checksum_and_a_failure_is_not_repeated_at_once(site, monkeypatch):
    site.settings = {"software": {"source": "upstream"}, "upstream": {"version": "1.36.2", "path": "mirror"}}
    with releases.serve_directory(site.mirror) as url:
        monkeypatch.setitem(software.URLS, "kubectl", f"{url}/kubectl")
        [warning] = site.install(names=())
        assert "kubectl.sha256" in warning
        (site.mirror / "kubectl.sha256").write_text(cache.file_digest(site.mirror / "kubectl"))
        [warning] = site.install(names=())
        Path(warning.rpartition("delete ")[2]).unlink()
        assert site.install(names=()) == []
    assert output_of(site.state.kubectl) == "works\n"


def test_commands_that_up_suggests_find_a_kubectl(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("PATH", "/missing")
        assert up._usage_lines(site.state)[0].startswith("Install kubectl")
    site.install(names=())
    monkeypatch.setenv("PATH", "/missing")
    script = "\n".join(line for line in up._usage_lines(site.state) if line.startswith("    "))
    assert subprocess.check_output(["/bin/sh", "-ec", script], text=True) == "get nodes\n"
