"""`backup`, `rotate` and `down` with an adopted cluster's encryption configuration, on a real API server.

Restarting that server stands in for the roles, and a local SSH server for its machine.
"""

from __future__ import annotations

import base64
import contextlib
import json
import shutil
import subprocess
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jinja2
import pytest
import yaml

from control_plane.lib.datastore_files import entries, keys
from kubeforge import resources
from kubeforge.cli import common, main
from kubeforge.inventory import load
from kubeforge.operations import credential_renewal
from kubeforge.operations.backup import check, key_checks, restore_preparation
from kubeforge.operations.backup import stage as datastore
from kubeforge.stages import pipeline
from kubeforge.stages.converge import backups
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.preflight import facts
from kubeforge.stages.preflight import stage as preflight
from kubeforge.state import local as states
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.ssh_server import SshServer

ADOPTED = "adopted/etc/kubernetes/enc.yaml"
OBJECTS = ("/api/v1/namespaces/default/secrets", "/api/v1/namespaces/default/configmaps")


def provider(kind: str, *names: str) -> dict[str, Any]:
    return {
        kind: {"keys": [{"name": n, "secret": base64.b64encode(n.encode() * 32).decode()} for n in names]}
    }


def configuration(*rules: tuple[list[str], list[dict[str, Any]]]) -> str:
    listed = [{"resources": names, "providers": providers} for names, providers in rules]
    return yaml.safe_dump(
        {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": listed}
    )


TWO_RULES = configuration(
    (["secrets"], [provider("aesgcm", "a", "b"), provider("aescbc", "c"), {"identity": {}}]),
    (["configmaps", "namespaces"], [provider("secretbox", "d")]),
)
EVERYTHING = configuration((["events"], [{"identity": {}}]), (["*.*"], [provider("aescbc", "e")]))


class Cluster:
    def __init__(self, directory: Path, start: Any, ssh_port: int, text: str, flag: str = "") -> None:
        self._start, self.directory = start, directory
        host = {"ansible_host": "127.0.0.1", "ansible_port": ssh_port, "ansible_password": "secret"}
        flags = {"kube-apiserver": {"encryption-provider-config": flag or f"/etc/kubernetes/pki/{ADOPTED}"}}
        settings = {"name": "shop", "datastore": "sqlite", "component_flags": flags}
        hosts = {"control_plane": {"hosts": {"node1": host}}}
        file = directory / "inventory.yml"
        file.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}, "children": hosts}}))
        self.inventory, self.state = load.load(file), states.ClusterState.for_inventory(file, "shop")
        self.state.create_directory()
        self.keys = Path(flag) if flag else self.state.pki_dir / ADOPTED
        self.data, self.snapshot = directory / "state.db", directory / "backups/shop-sqlite.db"
        self.server: Any = None
        self.is_reset = False
        states.write_atomic(self.keys, text)
        self.restart()
        for name in ("ca.crt", "ca.key"):
            states.write_atomic(self.state.pki_dir / name, self.server.authority.cafile.read_text())
        for path in OBJECTS:
            assert self.server.admin.post(path, {"metadata": {"name": "mine"}}).status == 201

    def restart(self, *_: object) -> None:
        if self.server:
            self.server.stop()
        self.server = self._start(
            datastore=f"sqlite:///{self.data}", encryption_provider_config=str(self.keys)
        )
        states.write_atomic(self.state.super_admin_kubeconfig, self.server.kubeconfig().read_text())

    def play(self, *_: object, playbook: str, arguments: tuple[str, ...], **__: object) -> None:
        """Saves the datastore with the script of the reset playbook."""
        if "--skip-tags" not in arguments:
            (task,) = yaml.safe_load(resources.path("playbooks/reset.yml").read_text())[1]["tasks"]
            script = jinja2.Template(task["ansible.builtin.shell"]).render(
                data=self.data, backup=self.snapshot
            )
            subprocess.run(["sh", "-c", script], check=True, capture_output=True)
        if playbook == datastore.BACKUP:
            shutil.move(self.snapshot, json.loads(arguments[1])["kubeforge_data_file"])
        elif "--tags" not in arguments:
            self.is_reset = True

    def run(self, *words: str) -> int:
        return main.run([*words, "--yes", "-i", str(self.inventory.path)])


@pytest.fixture
def adopt(tmp_path: Path, launch: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:  # noqa: F811
    def create(text: str, flag: str = "") -> Cluster:
        cluster = Cluster(tmp_path, launch, ssh.port, text, flag)
        session = types.SimpleNamespace(publish=lambda *_, **__: None)
        monkeypatch.setattr(common, "working", lambda *_, **__: contextlib.nullcontext(session))
        monkeypatch.setattr(common, "require_converged", lambda *_: None)
        monkeypatch.setattr(pipeline, "run", cluster.restart)
        monkeypatch.setattr(converge, "play", cluster.play)
        monkeypatch.setattr(converge, "write_ansible_inventory", lambda *_: None)
        monkeypatch.setattr(
            preflight, "gather_all_facts", lambda *_: ({"node1": facts.parse("sqlite=yes")}, [])
        )
        monkeypatch.setattr(key_checks, "final_snapshot_path", lambda _: str(cluster.snapshot))
        return cluster

    with contextlib.closing(SshServer({})) as ssh:
        yield create


@pytest.mark.parametrize("is_adopted", [True, False], ids=["adopted", "only-on-the-machine"])
def test_down_saves_sqlite_and_keeps_the_keys_that_decrypt_it(adopt, tmp_path, is_adopted):
    cluster = adopt(TWO_RULES, "" if is_adopted else str(tmp_path / "machine/enc.yaml"))
    assert cluster.run("down") == 0
    assert cluster.is_reset and not cluster.state.exists()
    (kept,) = cluster.state.root.parent.glob("shop.encryption-*.yaml")
    with entries.open_datastore(cluster.snapshot) as stored:
        assert "/registry/secrets/default/mine" in keys.Keys("").undecryptable(stored)
        assert keys.Keys(kept.read_text()).undecryptable(stored) == []


def test_down_removes_nothing_if_the_kept_keys_do_not_decrypt_the_snapshot(adopt, capsys):
    cluster = adopt(TWO_RULES)
    cluster.keys.write_text(EVERYTHING)
    assert cluster.run("down") != 0
    assert "do not decrypt /registry/" in capsys.readouterr().err
    assert cluster.state.exists() and not cluster.is_reset
    assert cluster.run("down", "--force") == 0 and cluster.is_reset


def test_backups_contain_the_adopted_keys_and_restore_leaves_objects_encrypted(adopt, tmp_path, monkeypatch):
    cluster = adopt(TWO_RULES)
    assert datastore.omits_encryption_keys(cluster.state)
    monkeypatch.setenv("KUBEFORGE_PASSPHRASE", "open sesame")
    datastore.save(cluster.inventory, cluster.state, tmp_path / "b.tar", lambda *_: None)
    assert backups._encrypted_keys_path(cluster.state)
    with restore_preparation.open_backup(tmp_path / "b.tar") as backup:
        assert "can be decrypted with the keys in the backup" in list(check.describe_backup(backup))[-1]
        cluster.keys.write_text(EVERYTHING)
        changes = restore_preparation.plan_adaptation(backup, cluster.inventory, cluster.state).changes
    for key in ("/registry/secrets/default/mine", "/registry/namespaces/default"):
        assert changes[key].startswith(b"k8s:enc:aescbc:v1:e:")


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(TWO_RULES, id="two-rules"),
        pytest.param(EVERYTHING, id="wildcard", marks=pytest.mark.tier3),
    ],
)
def test_rotation_replaces_every_adopted_key_and_keeps_objects_readable(adopt, text):
    cluster = adopt(text)
    service = {"metadata": {"name": "web"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}}
    assert cluster.server.admin.post("/api/v1/namespaces/default/services", service).status == 201
    assert cluster.run("rotate", "encryption") == 0
    rules = yaml.safe_load(cluster.keys.read_text())["resources"]
    names = {
        key["name"]
        for rule in rules
        for item in rule["providers"]
        for body in item.values()
        for key in body.get("keys", ())
    }
    assert len(names) == 1 and names.pop().startswith("key-")
    assert [cluster.server.admin.get(f"{path}/mine").status for path in OBJECTS] == [200, 200]
    service["metadata"]["name"] = "later"
    assert cluster.server.admin.post("/api/v1/namespaces/default/services", service).status == 201


def test_rotation_keeps_the_old_key_while_an_object_needs_it(adopt, monkeypatch, capsys):
    async def rewrite_nothing(*_: object, **__: object) -> int:
        return 0

    cluster = adopt(TWO_RULES)
    monkeypatch.setattr(credential_renewal, "rewrite_objects", rewrite_nothing)
    assert cluster.run("rotate", "encryption") != 0
    assert "still needed for /registry/" in capsys.readouterr().err
    cluster.restart()
    assert [cluster.server.admin.get(f"{path}/mine").status for path in OBJECTS] == [200, 200]
