"""`images.archives` with a node that has no containerd yet, and with a damaged archive."""

from types import SimpleNamespace

import pytest

from kubeforge import errors
from kubeforge.change.step import Context
from kubeforge.commands import limited_runs
from kubeforge.images import loading, nodes
from kubeforge.inventory import model
from kubeforge.state import local as states
from tests.support.ssh_server import SshServer
from tests.support.steps import run_step
from tests.unit.kubeforge.images import made


@pytest.fixture
def inventory(tmp_path):
    ctr = tmp_path / "ctr"
    ctr.write_text("#!/bin/sh\necho 'connection refused' >&2; exit 1\n")
    ctr.chmod(0o755)
    server = SshServer({"PATH": f"{tmp_path}:/usr/bin:/bin"})
    variables = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
    machine = model.Machine(name="w1", address="127.0.0.1", groups=("workers",), variables=variables)
    settings = SimpleNamespace(
        images=SimpleNamespace(archives=["app.tar"]),
        dns=SimpleNamespace(provider="kubeforge"),
        software=SimpleNamespace(air_gap=""),
    )
    yield model.Inventory(machines=(machine,), path=tmp_path / "inventory.yml", settings=settings)
    server.close()


def test_node_without_a_running_containerd_lacks_every_image(inventory, tmp_path):
    made.write_docker_archive(tmp_path / "app.tar", "shop/app:1")
    missing = loading.missing_images(inventory, states.ClusterState(tmp_path / "state"))
    assert missing == {"w1": ("docker.io/shop/app:1",)}


def test_plan_reports_an_archive_for_another_architecture(inventory, tmp_path):
    made.write_docker_archive(tmp_path / "app.tar", "shop/app:1")
    for name, script in {"ctr": "true", "uname": "echo aarch64"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    with pytest.raises(errors.BundleError, match="shop/app:1 is for amd64, and w1 is arm64"):
        loading.missing_images(inventory, states.ClusterState(tmp_path / "state"))


def test_damaged_archive_fails_the_run_only_after_the_machines_are_repaired(inventory, tmp_path, monkeypatch):
    (tmp_path / "app.tar").write_bytes(b"junk" * 500)
    monkeypatch.setattr(nodes, "with_working_containerd", lambda machines, state: machines)
    notes = []
    context = Context(
        now=None,
        scope=limited_runs.Scope(),
        state=states.ClusterState(tmp_path / "state"),
        reporter=SimpleNamespace(step=print, note=notes.append),
    )
    found = {"w1": SimpleNamespace(identity=True)}
    run_step("preload_images", context, inventory, facts=found)
    assert "app.tar" in notes[0]
    with pytest.raises(errors.BundleError):
        run_step("images", context, inventory)
    inventory.settings.dns.provider = "coredns"  # It may need the archive once cluster-dns is removed.
    with pytest.raises(errors.BundleError):
        run_step("preload_images", context, inventory, facts=found)
