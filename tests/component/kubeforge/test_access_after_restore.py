"""A restore keeps revoked credentials invalid, and Secrets get encrypted, on a real API server.

Restarting that server on other data or with other keys stands in for the roles.
"""

import base64
import contextlib
import datetime
import socket
import sqlite3

import msgspec
import pytest
import typer
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from control_plane.api import legacy_tokens
from control_plane.lib.datastore_files import entries
from kubeforge import api_session, errors, progress
from kubeforge.backups import restore_preparation
from kubeforge.change.step import Context
from kubeforge.cli import error_reporting, kubeconfig
from kubeforge.config import schema
from kubeforge.inventory import load, model
from kubeforge.pki import issuing as pki
from kubeforge.remote_state import lock
from kubeforge.ssh import shell
from kubeforge.state import local as states
from kubeforge.status import cluster_status
from kubeforge.users import tokens
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.support.steps import run_step

NOW = datetime.datetime.now(datetime.UTC)
CONFIG_MAPS, SECRETS = "/api/v1/namespaces/kube-system/configmaps", "/api/v1/namespaces/default/secrets"
MERGE = {"Content-Type": "application/merge-patch+json"}
STORED = "/registry/configmaps/kube-system/"


class Cluster:
    def __init__(self, directory, start):
        self.directory, self._start, self.server = directory, start, None
        self.state, self.data = states.ClusterState(directory / "state"), directory / "state.db"
        self.configure("none")

    def configure(self, encryption):
        settings = {"datastore": "sqlite", "encryption_at_rest": encryption}
        hosts = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.1"}}}}
        file = self.directory / "inventory.yml"
        file.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}, "children": hosts}}))
        self.inventory = load.load(file)
        pki.run(self.inventory, self.state, NOW)
        if self.server:
            self.server.stop()
        keys = self.state.encryption_config_file
        flags = {"encryption_provider_config": str(keys)} if keys.exists() else {}
        self.server = self._start(datastore=f"sqlite:///{self.data}", **flags)
        states.write_atomic(self.state.super_admin_kubeconfig, self.server.kubeconfig().read_text())

    def create(self, path, name, **fields):
        assert self.server.admin.post(path, {"metadata": {"name": name}, **fields}).status == 201

    def snapshot(self, name):
        with (
            contextlib.closing(sqlite3.connect(self.data)) as source,
            contextlib.closing(sqlite3.connect(self.directory / name)) as target,
        ):
            source.backup(target)
        return self.directory / name

    def restored(self, backup, *, is_lost=False):
        """Return the data that a restore would switch to, and its warnings."""
        with (
            restore_preparation.open_backup(backup) as contents,
            entries.open_datastore(self.snapshot("present.db")) as present,
        ):
            plan = restore_preparation.plan_restore(
                contents, self.inventory, self.state, None if is_lost else present
            )
            data = dict(contents.found) | dict(plan.changes)
        return {key: value for key, value in data.items() if value}, " ".join(plan.warnings)


@pytest.fixture
def cluster(tmp_path, launch):  # noqa: F811
    return Cluster(tmp_path, launch)


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def request_certificate(cluster, node):
    subject = x509.Name.from_rfc4514_string(f"CN=system:node:{node},O=system:nodes")
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    pem = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(Encoding.PEM)
    spec = {
        "request": base64.b64encode(pem).decode(),
        "signerName": "example.org/a",
        "usages": ["client auth"],
    }
    cluster.create("/apis/certificates.k8s.io/v1/certificatesigningrequests", node, spec=spec)


def test_restore_brings_back_no_revoked_credential(cluster):
    def users(data):
        return {key.removeprefix(f"{STORED}kubeforge-user-") for key in data if "kubeforge-user-" in key}

    admin, trusted = cluster.server.admin, "extension-apiserver-authentication"
    for user in ("stays", "leaver", "recreated", "certified"):
        kind = {"type": "certificate"} if user == "certified" else {}
        cluster.create(CONFIG_MAPS, f"kubeforge-user-{user}", data={"user": user, **kind})
    admin.request("DELETE", f"{CONFIG_MAPS}/{trusted}")
    admin.post(CONFIG_MAPS, {"metadata": {"name": trusted}})
    admin.request("PATCH", f"{CONFIG_MAPS}/{trusted}", {"data": {"marker": "old CA"}}, MERGE)
    cluster.create(SECRETS, "legacy")
    for node in ("w1", "w9"):
        request_certificate(cluster, node)
    backup = cluster.snapshot("backup.db")

    for user in ("leaver", "recreated"):
        assert admin.request("DELETE", f"{CONFIG_MAPS}/kubeforge-user-{user}").status == 200
    cluster.create(CONFIG_MAPS, "kubeforge-user-recreated")
    cluster.create(CONFIG_MAPS, "kubeforge-revocations", data={"w9": "removed 2027-01-01T00:00:00Z"})
    admin.request("PATCH", f"{CONFIG_MAPS}/{trusted}", {"data": {"marker": None}}, MERGE)
    admin.request(
        "PATCH",
        f"{SECRETS}/legacy",
        {"metadata": {"labels": {legacy_tokens.INVALID_SINCE: "2027-01-01"}}},
        MERGE,
    )

    data, warnings = cluster.restored(backup)
    assert users(data) == {"stays", "recreated", "certified"} and "kubeconfigs of leaver are" in warnings
    uid = admin.get(f"{CONFIG_MAPS}/kubeforge-user-recreated").json["metadata"]["uid"]
    assert uid.encode() in data[f"{STORED}kubeforge-user-recreated"]
    assert b"w9" in data[f"{STORED}kubeforge-revocations"], "another admin host has removed it"
    assert [key.rpartition("/")[2] for key in data if "/certificatesigningrequests/" in key] == ["w1"]
    assert legacy_tokens.INVALID_SINCE.encode() in data["/registry/secrets/default/legacy"]
    assert b"old CA" in backup.read_bytes() and b"old CA" not in data[STORED + trusted]

    data, warnings = cluster.restored(backup, is_lost=True)
    assert users(data) == {"certified"} and "leaver, recreated, stays" in warnings
    assert STORED + trusted not in data


def test_revoked_role_of_a_certificate_is_neither_listed_nor_restored(cluster):
    def bindings(**options):
        data, _ = cluster.restored(backup, **options)
        return sum(key.startswith("/registry/rolebindings/default/kubeforge-user-") for key in data)

    expires, access = NOW + datetime.timedelta(days=1), tokens.Access("default", "view")
    for user in ("stays", "leaver"):
        api_session.run_coroutine(
            tokens.issue_certificate_kubeconfig(cluster.inventory, cluster.state, user, (), expires, access)
        )
    backup = cluster.snapshot("backup.db")
    api_session.run(cluster.state, lambda api: tokens.revoke_credentials(api, "leaver", NOW))
    assert (bindings(), bindings(is_lost=True)) == (1, 0)
    listed = api_session.run(cluster.state, lambda api: tokens.list_credentials(api, NOW))
    assert {item.user: item.role for item in listed} == {"leaver": "", "stays": "view"}


def test_existing_secrets_are_encrypted_and_status_warns_until_then(cluster, closed_port):
    def rewrite():
        notes = []
        reporter = progress.SilentReporter()
        reporter.note = notes.append
        context = Context(state=cluster.state, reporter=reporter, now=NOW)
        run_step("encrypt_secrets", context, cluster.inventory)
        with entries.open_datastore(cluster.snapshot("present.db")) as stored:
            return " ".join(notes), in_clear(dict(stored))

    def in_clear(data):
        secrets = {key: value for key, value in data.items() if key.startswith("/registry/secrets/")}
        return [key.rpartition("/")[2] for key, value in secrets.items() if not value.startswith(b"k8s:enc:")]

    def is_reported():
        return bool(list(cluster_status._unencrypted_secrets(cluster.inventory, cluster.state)))

    cluster.create(SECRETS, "frozen")
    cluster.create(SECRETS, "immutable", immutable=True)
    hooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
    hook = {
        "name": "frozen.example.org",
        "clientConfig": {"url": f"https://127.0.0.1:{closed_port}/"},
        "rules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["secrets"]}
        ],
        "matchConditions": [{"name": "frozen", "expression": "object.metadata.name == 'frozen'"}],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    cluster.create(hooks, "frozen", webhooks=[hook])
    backup = cluster.snapshot("backup.db")
    assert not is_reported()
    for _ in ("distribute the key", "use it"):
        cluster.configure("secretbox")
    assert is_reported()
    notes, left = rewrite()
    assert "default/frozen" in notes and left == ["frozen"] and is_reported()
    cluster.server.admin.request("DELETE", f"{hooks}/frozen")
    assert rewrite() == ("", []) and not is_reported()
    assert in_clear(cluster.restored(backup)[0]) == []

    for encryption in ("none", "secretbox"):
        cluster.configure(encryption)
    assert is_reported()


@pytest.mark.parametrize(("running", "code"), [("restore", errors.StateError.exit_code), ("up", 0)])
def test_revocation_during_a_restore_has_to_be_repeated(running, code, tmp_path, monkeypatch, capsys):
    holder = lock.Holder(who="ana@laptop", since="now", what=running, run="1")
    (tmp_path / "lock").write_bytes(msgspec.json.encode(holder))
    monkeypatch.setattr(lock, "FILE", tmp_path / "lock")
    monkeypatch.setattr(shell, "wrap_as_root", lambda machine, command: (command, ""))
    monkeypatch.setattr(api_session, "run", lambda *_: (1, ()))
    local = model.Machine(
        name="cp1", address="127.0.0.1", groups=("control_plane",), variables={"ansible_connection": "local"}
    )
    inventory = model.Inventory(path=tmp_path / "hosts", settings=schema.ClusterSettings(), machines=(local,))
    state = states.ClusterState(tmp_path / "state")
    app = typer.Typer()
    app.command("revoke")(lambda: kubeconfig._revoke_user_kubeconfigs(inventory, state, "leaver", NOW))
    assert error_reporting.run(app, []) == code
    assert ("run this command again" in capsys.readouterr().err) == bool(code)
