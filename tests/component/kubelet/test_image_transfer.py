"""Images are imported into and exported from a real containerd over SSH."""

import platform
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge.images import archives, listing, nodes, push, save
from kubeforge.inventory import model
from kubeforge.software.bundle import images as own
from kubeforge.state import local as states
from tests.component.kubelet.node_machine import Containerd
from tests.support.ssh_server import SshServer
from tests.support.waiting import eventually
from tests.unit.kubeforge.images import made

type MachineAndState = tuple[model.Machine, states.ClusterState]


@pytest.fixture
def machine_and_state(containerd: Containerd, tmp_path: Path) -> Iterator[MachineAndState]:
    server = SshServer({"CONTAINERD_ADDRESS": str(containerd.socket), "CONTAINERD_SNAPSHOTTER": "native"})
    variables = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
    machine = model.Machine(name="w1", address="127.0.0.1", groups=("workers",), variables=variables)
    try:
        yield machine, states.ClusterState(tmp_path / "state")
    finally:
        server.close()


def read_node_contents(target: MachineAndState) -> nodes.Contents:
    machine, state = target
    return nodes.run_on_machines([machine], state, nodes.read_containerd_contents)["w1"]


def send(path: Path, target: MachineAndState, *, pin: bool = False) -> push.PushResult:
    machine, state = target
    with archives.open_archive(path) as archive:
        sources = [(archive, image) for image in archive.images]
        (result,) = push.run(sources, [machine], state, lambda machine, step: None, pin=pin)
    return result


def test_images_are_pushed_once_and_saved_intact(machine_and_state: MachineAndState, tmp_path: Path) -> None:
    names = ("docker.io/shop/app:1", "quay.io/x/y:3")
    architecture = "arm64" if platform.machine() == "aarch64" else "amd64"
    docker = made.write_docker_archive(
        tmp_path / "docker.tar", "shop/app:1", packed=True, architecture=architecture
    )
    oci_archive = made.write_oci_archive(tmp_path / "both.tar", {"io.containerd.image.name": names[1]})
    assert send(docker, machine_and_state, pin=True).images == (names[0],)
    assert send(oci_archive, machine_and_state).images == (names[1],)
    # The runtime notes an image's ID by itself, a moment later.
    eventually(
        lambda: all(read_node_contents(machine_and_state).images[name].config for name in names),
        "both have their IDs",
    )
    node_images = read_node_contents(machine_and_state).images
    assert node_images[names[0]].pinned and not node_images[names[1]].pinned
    assert send(docker, machine_and_state).images == () == send(oci_archive, machine_and_state).images
    assert {row.name for row in listing.image_rows({"w1": read_node_contents(machine_and_state)})} >= {
        *names,
        own.PAUSE,
    }

    machine, state = machine_and_state
    selected, missing = save.choose_image_sources(
        [*names, "docker.io/library/none:1"], {"w1": read_node_contents(machine_and_state)}
    )
    assert missing == ("docker.io/library/none:1",)
    save.run(tmp_path / "saved.tar", selected, [machine], state, lambda machine, step: None)
    with archives.open_archive(tmp_path / "saved.tar") as saved, archives.open_archive(docker) as before:
        (app,) = [image for image in saved.images if image.name == names[0]]
        assert app.variants[architecture].config == before.images[0].variants[architecture].config
