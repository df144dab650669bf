"""`backup`, `rotate` and `down` with an adopted cluster's encryption configuration, on a real API server.

Restarting that server stands in for the roles, and a local SSH server for its machine.
"""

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
from control_plane.lib.s3 import bucket
from kubeforge import resources
from kubeforge.backups import check, datastore, key_checks, restore_preparation
from kubeforge.change.step import Results
from kubeforge.cli import common, main
from kubeforge.commands import up
from kubeforge.commands.results import Machines
from kubeforge.config import backups as backup_settings
from kubeforge.converge import backups
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import load
from kubeforge.preflight import facts
from kubeforge.preflight import inspection as preflight
from kubeforge.remote_state import archive as shared_state
from kubeforge.rotation import credential_renewal
from kubeforge.state import local as states
from tests.component.conftest import Etcd
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.support.ssh_server import SshServer
from tests.support.waiting import eventually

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
KMS = configuration(
    (["*.*"], [{"kms": {"apiVersion": "v2", "name": "vault", "endpoint": "unix:///run/vault.sock"}}])
)


def etcd_flags(etcd: Etcd) -> dict[str, Any]:
    files = {f"etcd_{name}": getattr(etcd.pki, name) for name in ("cafile", "certfile", "keyfile")}
    return {"datastore": None, "etcd_servers": etcd.endpoints[0], **files}


class Cluster:
    def __init__(
        self, directory: Path, start: Any, ssh_port: int, text: str, flag: str = "", etcd: Etcd | None = None
    ) -> None:
        self._start, self.directory, self._etcd = start, directory, etcd
        host = {"ansible_host": "127.0.0.1", "ansible_port": ssh_port, "ansible_password": "secret"}
        flags = {"kube-apiserver": {"encryption-provider-config": flag or f"/etc/kubernetes/pki/{ADOPTED}"}}
        settings = {"name": "shop", "datastore": "etcd" if etcd else "sqlite", "component_flags": flags}
        hosts = {"control_plane": {"hosts": {"node1": host}}}
        file = directory / "inventory.yml"
        file.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}, "children": hosts}}))
        self.inventory, self.state = load.load(file), states.ClusterState.for_inventory(file, "shop")
        self.state.create_directory()
        self.keys = Path(flag) if flag else self.state.pki_dir / ADOPTED
        self.data, self.snapshot = directory / "state.db", directory / "backups/shop-sqlite.db"
        self.server: Any = None
        self.is_reset = False
        self.plays: list[tuple[str, ...]] = []
        states.write_atomic(self.keys, text)
        self.restart()
        for name in ("ca.crt", "ca.key"):
            states.write_atomic(self.state.pki_dir / name, self.server.authority.cafile.read_text())
        for path in OBJECTS:
            assert self.server.admin.post(path, {"metadata": {"name": "mine"}}).status == 201

    def restart(self, *_: object, **__: object) -> Results:
        if self.server:
            self.server.stop()
        flags = etcd_flags(self._etcd) if self._etcd else {"datastore": f"sqlite:///{self.data}"}
        self.server = self._start(**flags, encryption_provider_config=str(self.keys))
        states.write_atomic(self.state.super_admin_kubeconfig, self.server.kubeconfig().read_text())
        return Results(Machines(self.inventory))

    def play(self, *_: object, playbook: str, arguments: tuple[str, ...], **__: object) -> None:
        """Saves the datastore with the script of the reset playbook."""
        self.plays.append(arguments)
        if "--skip-tags" not in arguments and self._etcd:
            self._save_etcd(self._etcd)
        elif "--skip-tags" not in arguments:
            (task,) = yaml.safe_load(resources.path("playbooks/reset.yml").read_text())[1]["tasks"]
            script = jinja2.Template(task["kubeforge.machine.shell"]["script"]).render(
                data=self.data, backup=self.snapshot
            )
            subprocess.run(["sh", "-c", script], check=True, capture_output=True)
        if playbook == datastore.BACKUP:
            shutil.move(self.snapshot, json.loads(arguments[1])["kubeforge_data_file"])
        elif "--tags" not in arguments:
            self.is_reset = True

    def _save_etcd(self, etcd: Etcd) -> None:
        task = yaml.safe_load(resources.path("playbooks/reset.yml").read_text())[0]["tasks"][1]
        script = jinja2.Template(task["kubeforge.machine.shell"]["script"]).render(backup=self.snapshot)
        for installed, local in {
            "https://127.0.0.1:2379": etcd.endpoints[0],
            "/etc/kubernetes/pki/etcd/ca.crt": etcd.pki.cafile,
            "/etc/kubernetes/pki/etcd/healthcheck-client.crt": etcd.pki.certfile,
            "/etc/kubernetes/pki/etcd/healthcheck-client.key": etcd.pki.keyfile,
            "/var/lib/etcd": etcd.members[0].folder / etcd.members[0].name,
        }.items():
            assert installed in script
            script = script.replace(installed, str(local))
        self.snapshot.parent.mkdir(exist_ok=True)
        subprocess.run(["sh", "-c", script], check=True, capture_output=True)

    def run(self, *words: str) -> int:
        return main.run([*words, "--yes", "-i", str(self.inventory.path)])


@pytest.fixture
def adopt(tmp_path: Path, launch: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:  # noqa: F811
    def create(text: str, flag: str = "", etcd: Etcd | None = None) -> Cluster:
        cluster = Cluster(tmp_path, launch, ssh.port, text, flag, etcd)
        session = types.SimpleNamespace(publish=lambda *_, **__: None)
        monkeypatch.setattr(common, "working", lambda *_, **__: contextlib.nullcontext(session))
        monkeypatch.setattr(common, "require_converged", lambda *_: None)
        monkeypatch.setattr(up, "run", cluster.restart)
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
    assert backups.encrypted_keys_path(cluster.state)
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


def test_backup_from_before_rotations_is_verified_restored_and_outlives_down(adopt, tmp_path, capsys):
    cluster, file, secret = adopt(TWO_RULES), tmp_path / "b.tar", "/registry/secrets/default/mine"
    datastore.save(cluster.inventory, cluster.state, file, lambda *_: None)
    assert cluster.run("rotate", "encryption") == cluster.run("rotate", "encryption") == 0
    assert "pki/encryption-retired.yaml" in shared_state.read_files(cluster.state, sealed=False)
    assert main.run(["backup", "--verify", str(file), "-i", str(cluster.inventory.path)]) == 0
    assert "can be decrypted with the keys in the state directory" in capsys.readouterr().out
    with restore_preparation.open_backup(file) as backup:
        changes = restore_preparation.plan_adaptation(backup, cluster.inventory, cluster.state).changes
        assert keys.Keys(cluster.keys.read_text()).decrypt(secret, changes[secret])
        assert cluster.run("down") == 0
        (kept,) = cluster.state.root.parent.glob("shop.encryption-*.yaml")
        assert keys.Keys(kept.read_text()).undecryptable(backup.found) == []


def test_rotation_keeps_the_old_key_while_an_object_needs_it(adopt, monkeypatch, capsys):
    async def rewrite_nothing(*_: object, **__: object) -> int:
        return 0

    cluster = adopt(TWO_RULES)
    monkeypatch.setattr(credential_renewal, "rewrite_objects", rewrite_nothing)
    assert cluster.run("rotate", "encryption") != 0
    assert "still needed for /registry/" in capsys.readouterr().err
    cluster.restart()
    assert [cluster.server.admin.get(f"{path}/mine").status for path in OBJECTS] == [200, 200]


@pytest.mark.tier3
def test_rotation_and_down_on_etcd_with_a_wildcard_and_custom_resources(adopt, etcd):
    cluster = adopt(configuration((["*.*"], [provider("aescbc", "e")])), etcd=etcd)
    schema = {"openAPIV3Schema": {"type": "object"}}
    spec = {
        "group": "shop.example",
        "scope": "Cluster",
        "names": {"plural": "carts", "kind": "Cart"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    admin, carts = cluster.server.admin, "/apis/shop.example/v1/carts"
    crd = {"metadata": {"name": "carts.shop.example"}, "spec": spec}
    assert admin.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd).status == 201
    cart = {"apiVersion": "shop.example/v1", "kind": "Cart", "metadata": {"name": "mine"}}
    eventually(lambda: admin.post(carts, cart).status == 201, "the CRD is served")
    event = {"metadata": {"name": "mine"}, "involvedObject": {"kind": "Pod", "namespace": "default"}}
    assert admin.post("/api/v1/namespaces/default/events", event).status == 201
    assert cluster.run("rotate", "encryption") == 0
    assert cluster.server.admin.get(f"{carts}/mine").status == 200
    assert cluster.run("down") == 0
    (kept,) = cluster.state.root.parent.glob("shop.encryption-*.yaml")
    with entries.open_datastore(cluster.snapshot) as stored:
        assert "/registry/shop.example/carts/mine" in keys.Keys(EVERYTHING).undecryptable(stored)
        assert keys.Keys(kept.read_text()).undecryptable(stored) == []


def test_keys_in_json_with_tabs_are_found_as_the_api_server_finds_them(adopt):
    cluster = adopt(json.dumps(yaml.safe_load(TWO_RULES), indent="\t"))
    assert datastore.omits_encryption_keys(cluster.state)
    assert cluster.run("down") == 0


def test_restore_with_the_keys_from_before_a_rotation_reencrypts_objects(adopt, tmp_path):
    cluster = adopt(TWO_RULES)
    datastore.save(cluster.inventory, cluster.state, tmp_path / "b.tar", lambda *_: None)

    def restored_secret(text: str) -> tuple[bytes | None, str]:
        cluster.keys.write_text(text)
        with restore_preparation.open_backup(tmp_path / "b.tar") as backup:
            result = restore_preparation.plan_adaptation(
                backup, cluster.inventory, cluster.state, given=keys.Keys(TWO_RULES)
            )
        return result.changes.get("/registry/secrets/default/mine"), " ".join(result.notes)

    assert (restored_secret(EVERYTHING)[0] or b"").startswith(b"k8s:enc:aescbc:v1:e:")
    # The API servers ignore KubeForge's own key.
    cluster.state.encryption_config_file.write_text(configuration((["secrets"], [provider("aesgcm", "o")])))
    assert (restored_secret(EVERYTHING)[0] or b"").startswith(b"k8s:enc:aescbc:v1:e:")
    value, notes = restored_secret(KMS)
    assert value is None and "must contain the keys" in notes


@pytest.mark.tier3
def test_restore_never_writes_in_plain_text_what_a_kms_plugin_should_encrypt(adopt, tmp_path, monkeypatch):
    cluster = adopt(TWO_RULES)
    monkeypatch.setenv("KUBEFORGE_PASSPHRASE", "open sesame")
    datastore.save(cluster.inventory, cluster.state, tmp_path / "b.tar", lambda *_: None)
    cluster.keys.write_text(KMS)
    with (
        restore_preparation.open_backup(tmp_path / "b.tar") as backup,
        pytest.raises(restore_preparation.InvalidBackup, match="KMS"),
    ):
        restore_preparation.plan_adaptation(backup, cluster.inventory, cluster.state)


@pytest.mark.tier3
def test_down_needs_no_credentials_for_the_backup_bucket(adopt, monkeypatch):
    cluster = adopt(TWO_RULES)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    # As with a bucket that the machines reach through their IAM role.
    location = bucket.Location(url="s3://shop/backups", endpoint="http://127.0.0.1:9")
    monkeypatch.setattr(backup_settings, "object_storage_location", lambda _: location)
    assert cluster.run("down") == 0


@pytest.mark.tier3
def test_down_says_why_it_cannot_download_the_snapshot(adopt, tmp_path, monkeypatch, capsys):
    cluster = adopt(TWO_RULES)
    monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    assert cluster.run("down") != 0 and not cluster.is_reset
    error = capsys.readouterr().err
    assert "TMPDIR" in error and "missing key" not in error
    assert cluster.run("down", "--force") == 0 and cluster.is_reset


def test_unreachable_machine_does_not_keep_down_from_cleaning_the_others(adopt, etcd):
    cluster = adopt(TWO_RULES, etcd=etcd)
    document = yaml.safe_load(cluster.inventory.path.read_text())
    hosts = document["all"]["children"]["control_plane"]["hosts"]
    document["all"]["vars"]["kubeforge"]["api"] = {"vip": "127.0.0.9"}
    for number in (2, 3):
        hosts[f"node{number}"] = hosts["node1"] | {"ansible_host": f"127.0.0.{number}"}
    cluster.inventory.path.write_text(yaml.safe_dump(document))
    assert cluster.run("down") == 0
    # A machine that comes back in time for the reset still saves its snapshot.
    options = [play[: play.index("--extra-vars")] for play in cluster.plays]
    assert options == [("--limit", "node1", "--tags", "save"), ("--limit", "node1,node2,node3")]
