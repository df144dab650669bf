"""The libvirt provider against the real libvirtd and QEMU.

The disks are blank, so these tests replace the wait for the guest. ``tests/vm`` boots a real one.
"""

import contextlib
import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge.inventory import load
from kubeforge.providers import interface, provisioning
from kubeforge.providers.libvirt import boot
from kubeforge.providers.libvirt.virsh import Virsh
from kubeforge.state import local as states
from tests.e2e.cluster import kubeforge_command, run
from tests.support import hypervisor

pytestmark = pytest.mark.xdist_group("libvirt")
_SIZE = "cpu=1,memory=512Mi,disk=4Gi"
_REAL_WAIT = boot.wait


class Lab:
    """An inventory with one control-plane VM. Keyword arguments are settings of `libvirt`."""

    def __init__(self, directory: Path, virsh: Virsh) -> None:
        directory.mkdir(exist_ok=True)
        self.virsh, self.file = virsh, directory / "inventory.yml"
        run("qemu-img", "create", "-f", "qcow2", directory / "blank.qcow2", "3G")

    def provider(self, address: str = "10.79.203.11", size: str = "", **settings: Any) -> interface.Provider:
        defaults = {"uri": self.virsh.uri, "image": "blank.qcow2", "network": "10.79.203.0/24"}
        sizes = {"sizes": {"control_plane": f"{_SIZE},{size}", "workers": _SIZE}}
        variables = {
            "kubeforge": {"name": "lab", "provider": "libvirt", "libvirt": defaults | sizes | settings}
        }
        children = {"control_plane": {"hosts": {"cp1": {"ansible_host": address}}}}
        self.file.write_text(yaml.safe_dump({"all": {"vars": variables, "children": children}}))
        return provisioning.provider(
            load.load(self.file), states.ClusterState.for_inventory(self.file, "lab")
        )

    def ensure(self, **settings: Any) -> None:
        self.provider(**settings).ensure(provisioning.machine_specs(load.load(self.file)), print)

    def preview(self, **settings: Any) -> list[tuple[str, str]]:
        changes = self.provider(**settings).preview(provisioning.machine_specs(load.load(self.file)), print)
        return [(change.action, change.name) for change in changes]

    def objects(self) -> list[str]:
        return self.virsh.output_lines("list --all --name; net-list --all --name; pool-list --all --name")


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("libvirt")


@pytest.fixture(scope="module")
def virsh(directory: Path) -> Iterator[Virsh]:
    with hypervisor.running_libvirtd(directory) as connection:
        yield connection


@pytest.fixture
def lab(virsh: Virsh, directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Lab]:
    monkeypatch.setattr(boot, "wait", lambda *arguments, **options: None)
    instance = Lab(tmp_path, virsh)
    yield instance
    instance.provider().destroy(print)
    assert instance.objects() == []
    assert not list(directory.glob("lib/images/kubeforge*"))


@pytest.fixture
def bridge() -> Iterator[str]:
    name = "kf-test-br"
    run("ip", "link", "add", name, "up", "type", "bridge")
    run("ip", "address", "add", "10.79.203.1/24", "dev", name)
    yield name
    run("ip", "link", "delete", name)


def test_libvirt_cluster_is_planned_and_scales_up_and_down(lab: Lab, directory: Path) -> None:
    lab.provider()
    assert "create VM cp1" in run(*kubeforge_command(), "plan", "-i", lab.file, seconds=300, expect=2).stdout
    assert lab.objects() == []
    lab.ensure()
    started, pools = lab.virsh.run("domid", "lab-cp1"), [{"name": "burst", "count": 1, "size": "disk=5Gi"}]
    assert lab.preview(pools=pools) == [("create", "burst-1")]
    lab.ensure(pools=pools)
    assert lab.preview(pools=pools) == []
    assert lab.virsh.run("domid", "lab-cp1") == started
    (disk,) = directory.glob("lib/images/*/burst-1-*.qcow2")
    info = json.loads(run("qemu-img", "info", "--force-share", "--output=json", disk).stdout)
    assert (info["virtual-size"], info["backing-filename-format"]) == (5 << 30, "qcow2")
    assert {file.stat().st_mode & 0o777 for file in disk.parent.iterdir()} == {0o600}
    with pytest.raises(interface.ProvisionError, match="burst-1 still has the address"):
        lab.ensure(pools=[{"name": "other", "count": 1}])
    lab.provider().delete_machines(print, ["burst-1"])
    assert lab.virsh.output_lines("list", "--all", "--autostart", "--name") == ["lab-cp1"]
    assert not list(disk.parent.glob("burst*"))


def test_vms_are_resized_started_resumed_and_replaced(lab: Lab) -> None:
    lab.ensure()
    assert lab.preview(size="cpu=2") == [("update", "cp1")]
    lab.ensure(size="cpu=3,memory=1Gi,disk=5Gi")
    for change, message in (({}, "cannot shrink"), ({"address": "10.79.203.12"}, "cannot move")):
        with pytest.raises(interface.ProvisionError, match=message):
            lab.ensure(**change)
    for command in ("destroy lab-cp1", "suspend lab-cp1", "destroy lab-cp1; undefine lab-cp1"):
        lab.virsh.run(command)
        assert not any(vm.running for vm in lab.provider().describe())
        lab.ensure(size="cpu=2,memory=768Mi,disk=6Gi")
        (domain,) = lab.virsh.output_xml_documents("dumpxml", "lab-cp1")
        assert (domain.findtext("vcpu"), domain.findtext("memory")) == ("2", str(768 << 10))
        assert str(6 << 30) in lab.virsh.run("domblkinfo", "lab-cp1", "vda")
        assert lab.virsh.output_lines("domstate", "lab-cp1") == ["running"]


def test_disk_with_data_is_kept_when_libvirt_domain_is_undefined(lab: Lab, directory: Path) -> None:
    lab.ensure()
    lab.virsh.run("destroy lab-cp1; undefine lab-cp1")
    (disk,) = directory.glob("lib/images/kubeforge-lab-*/cp1-*.qcow2")
    # The backing file's path is valid only for the daemon.
    image = "json:" + json.dumps({"driver": "qcow2", "file": {"filename": str(disk)}, "backing": None})
    run("qemu-io", "-c", "write -P 7 1M 2M", image)
    assert lab.preview() == [("update", "cp1")]
    lab.ensure()
    assert lab.virsh.output_lines("domstate", "lab-cp1") == ["running"]
    lab.provider().power_off("cp1")
    assert "failed" not in run("qemu-io", "-c", "read -P 7 1M 2M", image).stdout
    assert lab.preview() == [("update", "cp1")]


@contextlib.contextmanager
def _interrupted_before(command: str) -> Iterator[None]:
    original = Virsh.run

    def interrupt(self: Virsh, *arguments: str, **options: Any) -> str:
        if arguments[0] == command:
            raise KeyboardInterrupt
        return original(self, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(Virsh, "run", interrupt)
        yield


def test_interrupted_libvirt_runs_resume(lab: Lab) -> None:
    for command in ("pool-start", "vol-upload", "net-start", "define", "start", "metadata"):
        with _interrupted_before(command):
            lab.ensure()
    lab.ensure()
    lab.provider().power_off("cp1")
    assert lab.preview() == [("update", "cp1")]
    for command in ("net-undefine", "vol-delete", "pool-delete", "pool-undefine"):
        with _interrupted_before(command):
            lab.provider().destroy(print)


def test_a_vm_that_does_not_boot_is_reported_and_gets_the_corrected_image(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(boot, "wait", _REAL_WAIT)
    monkeypatch.setattr(boot, "TIMEOUT", {True: 0, False: 0})
    with pytest.raises(interface.ProvisionError, match="cp1: the VM was not ready") as raised:
        lab.ensure()
    assert "lab-cp1-console.log" in raised.value.hint
    assert lab.preview() == [("replace", "cp1")]


def test_destroy_removes_only_objects_with_cluster_id(lab: Lab, tmp_path: Path) -> None:
    lab.ensure()
    before, namesake = lab.objects(), Lab(tmp_path / "other", lab.virsh)
    with pytest.raises(interface.ProvisionError, match="do not belong to this cluster: lab-cp1"):
        namesake.ensure()
    namesake.provider().destroy(print)
    assert lab.objects() == before

    original, pool = lab.virsh.run("dumpxml", "--inactive", "lab-cp1"), before[-1]
    clone = "\n".join(line for line in original.splitlines() if "<uuid>" not in line)
    lab.virsh.send("define", document=clone.replace("lab-cp1", "lab-cp2"))
    lab.virsh.run("vol-create-as", pool, "photos", "1M")
    lab.provider().destroy(print)
    assert lab.objects() == ["lab-cp2", pool]
    lab.virsh.run(f"undefine lab-cp2; vol-delete --pool {pool} photos")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"image": "missing.qcow2"}, "No such file"),
        ({"image": "inventory.yml"}, "not a self-contained qcow2 file"),
        ({"image_checksum": "sha256:" + "0" * 64}, "has the checksum"),
        ({"size": "disk=2Gi"}, "the image needs a disk of 3.0 GiB"),
        ({"size": "memory=900Ti"}, "GiB of memory"),
        ({"bridge": "kf-missing"}, "has no bridge kf-missing"),
        ({"storage_directory": "/dev/null/images"}, "/dev/null"),
    ],
)
def test_invalid_libvirt_settings_are_reported_and_nothing_is_created(
    lab: Lab, settings: dict, message: str
) -> None:
    with pytest.raises(interface.ProvisionError, match=message):
        lab.ensure(**settings)
    assert lab.objects() == []


def test_missing_libvirtd_or_permission_gives_hint(lab: Lab, tmp_path: Path) -> None:
    lab.provider(uri=f"qemu+unix:///system?socket={tmp_path}/socket")
    up = (*kubeforge_command(), "up", "-i", lab.file)
    assert "systemctl start libvirtd" in " ".join(run(*up, expect=None, seconds=300).stderr.split())
    with socket.socket(socket.AF_UNIX) as closed:
        closed.bind(f"{tmp_path}/socket")
        (tmp_path / "socket").chmod(0)
        result = run(
            "setpriv", "--bounding-set=-dac_override", "--inh-caps=-all", *up, expect=None, seconds=300
        )
    assert "group libvirt" in " ".join(result.stderr.split())


def test_vms_join_existing_bridge_and_bridge_is_kept(bridge: str, lab: Lab) -> None:
    with pytest.raises(interface.ProvisionError, match="overlaps this computer's route"):
        lab.ensure()
    lab.ensure(bridge=bridge)
    assert lab.virsh.output_lines("net-list", "--all", "--name") == []
    assert "vnet" in run("ip", "link", "show", "master", bridge).stdout
