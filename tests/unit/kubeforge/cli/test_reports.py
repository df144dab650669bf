"""JSON output and support bundles, for a machine behind a real SSH server and an API that is down."""

import datetime
import json
import tarfile

import pytest
import yaml

from kubeforge.change.plan import Plan, Planned
from kubeforge.change.step import Action, Change, Item
from kubeforge.cli import common, main
from kubeforge.commands import plan
from kubeforge.commands.steps import keys
from kubeforge.inventory import load
from kubeforge.pki import encryption
from kubeforge.pki import issuing as pki
from kubeforge.preflight import checks
from kubeforge.state import local as states
from kubeforge.status import waiting_updates
from kubeforge.support import redaction
from tests.ports import free_port
from tests.support.ssh_server import SshServer

PASSWORD = 'pull"me-7'


@pytest.fixture
def inventory(tmp_path, monkeypatch):
    # The updates that this computer lacks would be among the warnings.
    monkeypatch.setattr(waiting_updates, "read", lambda *_: waiting_updates.Report())
    bin_dir = tmp_path / "bin"
    bin_dir.mkdir()
    for name, script in {"systemctl": "echo failed", "journalctl": f"cat {tmp_path}/journal"}.items():
        (bin_dir / name).write_text(f"#!/bin/sh\n{script}\n")
        (bin_dir / name).chmod(0o755)
    server = SshServer({"PATH": f"{bin_dir}:/usr/bin:/bin"})
    host = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
    settings = {
        "name": "shop",
        "datastore": "sqlite",
        "api": {"host": "127.0.0.1", "port": free_port()},
        "encryption_at_rest": "aescbc",
        "registries": {"registry.example": {"username": "me", "password": PASSWORD}},
        "addons": [{"name": "db", "chart": {"name": "./db", "values": {"root": "helm-value-9"}}}],
    }
    file = tmp_path / "inventory.yml"
    content = {"vars": {"kubeforge": settings}, "children": {"control_plane": {"hosts": {"node1": host}}}}
    file.write_text(yaml.safe_dump({"all": content}))
    state = states.ClusterState.for_inventory(file, "shop")
    state.create_directory()
    pki.run(load.load(file), state, datetime.datetime.now(datetime.UTC))
    yield file
    server.close()


def test_status_prints_one_json_document_and_keeps_its_exit_code(inventory, capsys):
    assert main.run(["status", "-i", str(inventory), "-o", "json"]) == 8
    status = json.loads(capsys.readouterr().out)
    assert (status["cluster"], status["healthy"], status["api"]["available"]) == ("shop", False, False)
    (machine,) = status["machines"]
    assert (machine["name"], machine["node"]) == ("node1", None)
    assert "kube-apiserver" in machine["services_down"]


def test_doctor_prints_its_problems_as_json(inventory, capsys):
    content = yaml.safe_load(inventory.read_text())
    content["all"]["children"]["control_plane"]["hosts"]["node1"]["ansible_port"] = free_port()
    inventory.write_text(yaml.safe_dump(content))
    assert main.run(["doctor", "-i", str(inventory), "-o", "json"]) == 4
    report = json.loads(capsys.readouterr().out)
    assert not report["ok"] and report["problems"][0].startswith("node1: cannot be reached")


def test_plan_prints_json_to_stdout_without_progress_output(inventory, monkeypatch, capsys):
    def run(loaded, state, now, progress, **options):
        progress("node1", "comparing files")
        item = Item("file", "/etc/x", "node1", diff="+new")
        return plan.Preview(
            Plan(inventory=loaded, changes=(Planned(Action("converge", print), Change(items=(item,))),))
        )

    monkeypatch.setattr(plan, "run", run)
    assert main.run(["plan", "-i", str(inventory), "-o", "json"]) == 2
    changes = json.loads(capsys.readouterr().out)["changes"]
    assert changes == [{"machine": "node1", "kind": "file", "text": "/etc/x", "diff": "+new"}]


def test_a_support_bundle_has_logs_and_settings_and_no_secret(inventory, tmp_path):
    state = states.ClusterState.for_inventory(inventory, "shop")
    ca_key = (state.pki_dir / "ca.key").read_text()
    at_rest = encryption.read((state.pki_dir / encryption.KEY_PATH).read_text())[0].secret
    (tmp_path / "journal").write_text(f"pull failed with {json.dumps(PASSWORD)}\n{ca_key}key {at_rest}\n")
    states.write_atomic(state.logs_dir / "converge.log", f"password is {PASSWORD}")
    target = tmp_path / "bundle.tar.gz"
    assert main.run(["support-bundle", str(target), "-i", str(inventory)]) == 0
    assert target.stat().st_mode & 0o777 == 0o600
    with tarfile.open(target) as archive:
        files = {
            member.name.partition("/")[2]: archive.extractfile(member).read().decode() for member in archive
        }
    assert {"versions.yaml", "status.json", "runs/converge.log", "cluster/unavailable.txt"} <= files.keys()
    assert "error: The API is unavailable" in files["problems.txt"]
    assert "pull failed with" in files["machines/node1/kubelet.log"]
    assert (
        yaml.safe_load(files["inventory.yaml"])["settings"]["registries"]["registry.example"]["username"]
        == "me"
    )
    all_text = "".join(files.values())
    for secret in ("me-7", "helm-value-9", ca_key.splitlines()[1], at_rest):
        assert secret not in all_text


@pytest.mark.parametrize(
    "text",
    [
        "https://user:hunter2@proxy.example/",
        "Authorization: Bearer hunter2",
        "GET /?token=hunter2&x=1",
        '{"password": "hunter2"}',
        "client-key-data: hunter2",
        "eyJhbGciOiJSUzI1NiJ9.hunter2.c2ln",
        "abcdef.0123456hunter200",
    ],
)
def test_credential_like_text_is_masked(text):
    assert "hunter2" not in redaction.Scrubber([])(text)


def test_status_queries_etcd_member_after_reading_certificates(inventory, tmp_path, capsys):
    inventory.write_text(inventory.read_text().replace("sqlite", "etcd"))
    (tmp_path / "bin/etcdctl").write_text("#!/bin/sh\necho '\"RaftIndex\" : 7'\n")
    (tmp_path / "bin/etcdctl").chmod(0o755)
    main.run(["status", "-i", str(inventory), "-o", "json"])
    assert json.loads(capsys.readouterr().out)["etcd"] == {"problems": []}


@pytest.mark.parametrize(("command", "code"), [("status", 8), ("doctor", 0)])
def test_an_end_of_life_warning_does_not_change_the_exit_code(inventory, monkeypatch, capsys, command, code):
    for name, output in {"containerd": "containerd x 1.6.20 y", "etcd": "etcd Version: 3.4.23"}.items():
        (inventory.parent / "bin" / name).write_text(f"#!/bin/sh\necho '{output}'\n")
        (inventory.parent / "bin" / name).chmod(0o755)
    # The computer that runs the tests need not pass the preflight checks.
    monkeypatch.setattr(checks, "problems", lambda *_: [])
    monkeypatch.setattr(checks, "warnings", lambda *_: [])
    monkeypatch.setattr(common, "now", lambda: datetime.datetime(2026, 12, 27, tzinfo=datetime.UTC))
    assert main.run([command, "-i", str(inventory), "-o", "json"]) == code
    (warning,) = json.loads(capsys.readouterr().out)["warnings"]  # none for etcd: the datastore is SQLite
    assert warning.startswith("containerd 1.6 on node1 reached its upstream end of life on 2025-08-23.")
    assert main.run([command, "-i", str(inventory)]) == code
    assert f"Warning: {warning}" in capsys.readouterr().out


def test_plan_names_the_removed_machine_whose_keys_are_deleted() -> None:
    change = pki.Change(machine="w1", path="", action="remove", reason="the machine was removed")
    item = keys.describe(change)
    assert item.text == "remove the keys of w1 (the machine was removed)"
