"""An installed API server does not start a new cluster on a datastore that has been lost."""

import subprocess

import pytest

from control_plane.apiserver.storage import loss_guard
from kubeforge.preflight import datastore_state
from kubeforge.ssh import shell
from tests.support.waiting import eventually


@pytest.fixture
def record(tmp_path, monkeypatch):
    (directory := tmp_path / "record").mkdir()
    monkeypatch.setenv(loss_guard.DIRECTORY_VARIABLE, str(directory))
    return directory


def reported_state(file, record):
    """Runs the installer's script with this test's paths."""
    (unit := file.with_name("unit")).write_text(f"--datastore=sqlite://{file}")
    script = (
        shell.render(datastore_state.SCRIPT)
        .replace(datastore_state.SQLITE_FILE, str(file))
        .replace("/var/lib/kubeforge/kube-apiserver", str(record))
        .replace("/etc/systemd/system/kube-apiserver.service", str(unit))
    )
    return datastore_state.parse(subprocess.check_output(["sh", "-c", script], text=True).splitlines())


def test_the_api_server_refuses_an_emptied_datastore_until_the_data_is_back(launcher, record, tmp_path):
    file = tmp_path / "state.db"
    server = launcher(datastore=f"sqlite://{file}")
    eventually((record / "had-data").exists, "the record")
    assert reported_state(file, record) is None
    server.stop()
    data = file.read_bytes()

    file.write_bytes(b"")
    server = launcher(datastore=f"sqlite://{file}", wait=False)
    assert server.process.wait(60) == 1
    assert "Error: the datastore is empty" in server.log and "Traceback" not in server.log
    assert reported_state(file, record) is datastore_state.State.EMPTY

    file.write_bytes(data[:4096] + b"\xff" * (len(data) - 4096))
    assert reported_state(file, record) is datastore_state.State.CORRUPT

    file.write_bytes(data)
    launcher(datastore=f"sqlite://{file}")
    assert reported_state(file, record) is None
