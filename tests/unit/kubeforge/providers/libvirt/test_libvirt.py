"""The libvirt provider's settings, images and documents, without a hypervisor."""

import functools
import hashlib
import http.server
import io
import struct
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pycdlib
import pytest
import yaml

from kubeforge import errors
from kubeforge.cli.init import init
from kubeforge.config import families, libvirt
from kubeforge.inventory import load, pool_sizes
from kubeforge.inventory.model import Inventory
from kubeforge.providers import interface, provisioning
from kubeforge.providers.libvirt import documents, image, model, seed, virsh
from kubeforge.providers.local import keys
from kubeforge.state import local as states
from kubeforge.watch import pools

_OWNER = model.Owner("lab", "0b5c1d1e-52a4-4b7e-9d55-2f3f4a6b7c8d")
_VM = model.Vm(name="no", address="10.78.0.11", network="", cpus=2, memory=1 << 30, disk=8 << 30)
_IMAGE = struct.pack(">4sIQ8xQ", b"QFI\xfb", 3, 0, 3 << 30).ljust(512, b"\0")


def _load_inventory(directory: Path, host: dict | None = None, **settings: Any) -> Inventory:
    """Load what `init` writes, reduced to two VMs, with other `libvirt` settings and worker variables."""
    file = directory / "inventory.yml"
    init(file, provider="libvirt", force=True)
    content = yaml.safe_load(file.read_text())
    groups = content["all"]["children"]
    del groups["control_plane"]["hosts"]["cp2"], groups["control_plane"]["hosts"]["cp3"]
    del groups["workers"]["hosts"]["w2"], content["all"]["vars"]["kubeforge"]["api"]
    content["all"]["vars"]["kubeforge"]["libvirt"] |= settings
    content["all"]["children"]["workers"]["hosts"]["w1"] |= host or {}
    file.write_text(yaml.safe_dump(content))
    return load.load(file)


def test_libvirt_vm_size_precedence_is_pool_then_group_then_default(tmp_path: Path) -> None:
    pool = {"name": "big", "count": 1, "size": "disk=99Gi", "kubelet": {"max_pods": 20}}
    specs = provisioning.machine_specs(_load_inventory(tmp_path, sizes={"workers": "cpu=8"}, pools=[pool]))
    assert {spec.name: (spec.cpus, spec.memory >> 30, spec.disk >> 30) for spec in specs} == {
        "cp1": (2, 4, 30),
        "w1": (8, 4, 30),
        "big-1": (8, 4, 99),
    }
    combined = libvirt.LibvirtSettings(sizes=libvirt.Sizes(etcd="cpu=6")).vm_size(("control_plane", "etcd"))
    assert (combined.cpu, combined.memory) == (6, 4 << 30)


def test_watch_scales_libvirt_pool_from_zero_within_address_range(tmp_path: Path) -> None:
    settings = {"bridge": "br0", "gateway": "10.78.0.22", "pool_addresses": "10.78.0.20-10.78.0.23"}
    inventory = _load_inventory(
        tmp_path, pools=[{"name": "burst", "count": 0, "max": 2, "size": "cpu=7"}], **settings
    )
    state = states.ClusterState.for_inventory(inventory.path, inventory.settings.name)
    (described,) = pools.describe_pools(inventory, state, ())
    assert (described.allocatable["cpu"], len(described.coming)) == ("7", 2)
    pool_sizes.write(state, pools.pool_size_records(inventory, {}, (), sizes={"burst": 2}))
    added = provisioning.machine_specs(load.load(inventory.path))[2:]
    assert [(machine.name, machine.address) for machine in added] == [
        ("burst-1", "10.78.0.23"),
        ("burst-2", "10.78.0.20"),
    ]


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"uri": "qemu:///session"}, "not a supported URI"),
        ({"uri": "qemu+ssh://[broken/system"}, "not a supported URI"),
        ({"uri": "qemu+ssh://root@lab.example/system"}, "set libvirt.bridge"),
        ({"image": "https://images.example/a.qcow2"}, "must be verified"),
        ({"image": "ftp://images.example/a.qcow2"}, "http or https URL"),
        ({"image_checksum": "sha256:abc"}, "not a checksum"),
        ({"image_checksum": "http://images.example/SUMS"}, "not a checksum"),
        ({"storage_directory": "images"}, "absolute path"),
        ({"bridge": "br0'/>"}, "not the name of a network interface"),
        ({"gateway": "10.78.0.254"}, "gateway of a NAT network"),
        ({"bridge": "br0", "gateway": "10.0.0.1"}, "is not in libvirt.network"),
        ({"bridge": "br0", "pools": [{"name": "a"}]}, "set libvirt.pool_addresses"),
        ({"pools": [{"name": "a"}], "pool_addresses": "many"}, "pool_addresses"),
        ({"pools": [{"name": "a"}], "pool_addresses": "10.1.0.0/24"}, "no address left"),
        ({"pools": [{"name": "a", "size": "cpu=1.5"}]}, "whole number"),
        ({"dns_servers": ["router"]}, "not an IP address"),
        ({"sizes": {"workers": "disk=30"}}, "too little"),
        ({"network": "10.244.0.0/24"}, "overlaps pod_cidr"),
        ({"host": {"ansible_host": "10.1.0.5"}}, "is not in libvirt.network"),
        ({"host": {"ansible_host": "10.78.0.1"}}, "of its gateway"),
        ({"host": {"ansible_user": "root"}}, "remove ansible_user"),
    ],
)
def test_invalid_libvirt_settings_are_rejected(tmp_path: Path, settings: dict, message: str) -> None:
    with pytest.raises(errors.ConfigError) as caught:
        _load_inventory(tmp_path, **settings)
    assert message in "\n".join(caught.value.problems)


def test_missing_virsh_fails_up_with_package_hint_but_down_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    inventory, state = _load_inventory(tmp_path), states.ClusterState(tmp_path / "state")
    provider = provisioning.provider(inventory, state)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(interface.ProvisionError) as caught:
        provider.ensure(provisioning.machine_specs(inventory), print)
    assert "libvirt-clients" in caught.value.hint
    assert not state.exists()
    provider.destroy(print)


@pytest.mark.parametrize(
    ("kvm", "kind", "cpu"), [(True, "kvm", "host-passthrough"), (False, "qemu", "custom")]
)
def test_libvirt_domain_uses_kvm_if_available_and_escapes_paths(kvm: bool, kind: str, cpu: str) -> None:
    path = '/srv/"R&D" <it\'s>/disk'
    domain = ElementTree.fromstring(
        documents.domain_xml(_OWNER, _VM, disk=path, seed=path, bridge="", kvm=kvm)
    )
    assert (domain.get("type"), domain.find("cpu").get("mode")) == (kind, cpu)
    assert [source.get("file") for source in domain.iterfind("devices/disk/source")] == [path, path]
    assert _OWNER.owns(domain.findtext("uuid"))
    assert not model.Owner("lab", "another").owns(domain.findtext("uuid"))


def test_cloud_init_seed_configures_both_addresses_and_bridge_gateway() -> None:
    subnets = families.parse("10.78.0.0/24,fd00:78::/64")
    settings = libvirt.LibvirtSettings(network=subnets, bridge="br0", gateway=subnets.first[254])
    iso = pycdlib.PyCdlib()
    iso.open_fp(
        io.BytesIO(
            seed.build_seed_iso(
                _OWNER, _VM, model.Network.from_settings(settings), "key", keys.generate_key_pair()
            )
        )
    )
    with iso.open_file_from_iso(rr_path="/network-config") as file:
        eth0 = yaml.safe_load(file.read())["ethernets"]["eth0"]
    assert eth0["addresses"] == ["10.78.0.11/24", "fd00:78::b/64"]
    assert eth0["routes"] == [{"to": "0.0.0.0/0", "via": "10.78.0.254"}]
    assert eth0["nameservers"] == {"addresses": ["10.78.0.254"]}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[str]:
    (tmp_path / "a.qcow2").write_bytes(_IMAGE)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(tmp_path))
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_an_image_is_downloaded_again_only_if_its_copy_is_damaged(site: str, tmp_path: Path) -> None:
    checksums = f"\ufeff{'0' * 128}  beta.qcow2\r\n{hashlib.sha512(_IMAGE).hexdigest().upper()} *a.qcow2\r\n"
    (tmp_path / "SUMS").write_bytes(checksums.encode())
    fetch = functools.partial(
        image.fetch_image, image.Source(f"{site}/a.qcow2", f"{site}/SUMS"), tmp_path / "c", print
    )
    fetch().write_bytes(b"")
    assert fetch().read_bytes() == _IMAGE
    (tmp_path / "a.qcow2").unlink()
    assert image.virtual_size(fetch()) == 3 << 30


@pytest.mark.parametrize(("name", "message"), [("a.qcow2", "has the checksum"), ("b.qcow2", "404")])
def test_failed_image_download_leaves_no_file_and_hides_token(
    site: str, tmp_path: Path, name: str, message: str
) -> None:
    with pytest.raises(interface.ProvisionError, match=message) as caught:
        image.fetch_image(
            image.Source(f"{site}/{name}?token=secret", "sha256:" + "0" * 64), tmp_path / "c", print
        )
    assert "secret" not in str(caught.value)
    assert [file.suffix for file in (tmp_path / "c").iterdir()] == [".lock"]


@pytest.mark.parametrize("offset", [15, 79], ids=["backing-file", "data-file"])
def test_qcow2_image_with_external_file_references_is_rejected(tmp_path: Path, offset: int) -> None:
    (tmp_path / "image").write_bytes(_IMAGE[:offset] + b"\x04" + _IMAGE[offset + 1 :])
    with pytest.raises(interface.ProvisionError, match="self-contained"):
        image.virtual_size(tmp_path / "image")


def test_the_hint_names_the_kvm_device_if_qemu_cannot_open_it():
    denied = "qemu-system-x86_64: -accel kvm: failed to initialize kvm: Permission denied"
    assert "/dev/kvm" in virsh.hint_for_error(denied)
    assert "/dev/kvm" not in virsh.hint_for_error("Cannot access storage file: Permission denied")
