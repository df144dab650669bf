"""Encryption at rest with a real API server and etcd. The tests decrypt the data independently."""

import base64
import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from nacl.secret import SecretBox

from control_plane.apiserver.storage.encryption.proto import kms_pb2
from tests.component.apiserver.running_server import Client, Launcher
from tests.component.apiserver.storage.encryption_config import (
    KEYS,
    etcd_flags,
    key_config,
    read_raw_etcd_value,
    write_config,
)
from tests.component.conftest import Etcd
from tests.support.service_logs import only_line
from tests.support.waiting import eventually


def successful_reload_counts(client: Client) -> list[float]:
    """How often an encryption configuration was reloaded."""
    name = "apiserver_encryption_config_controller_automatic_reloads_total{"
    lines = client.get("/metrics").body.decode().splitlines()
    samples = [line for line in lines if line.startswith(name) and 'status="success"' in line]
    return [float(line.rpartition(" ")[2]) for line in samples]


def secret(name: str, text: str = "hidden") -> dict[str, Any]:
    return {"metadata": {"name": name}, "data": {"a": base64.b64encode(text.encode()).decode()}}


def decrypt_aescbc(key: bytes, ciphertext: bytes) -> Any:
    decryptor = Cipher(algorithms.AES(key), modes.CBC(ciphertext[:16])).decryptor()
    padded = decryptor.update(ciphertext[16:]) + decryptor.finalize()
    return json.loads(padded[: -padded[-1]])


def test_each_encryption_provider_writes_upstream_format(
    launch: Launcher, etcd: Etcd, tmp_path: Path
) -> None:
    config = write_config(
        tmp_path / "encryption.yaml",
        (["secrets"], [{"aescbc": key_config("key1")}, {"identity": {}}]),
        (["configmaps"], [{"aesgcm": key_config("key2", "key1")}]),
        (["*.coordination.k8s.io"], [{"secretbox": key_config("box")}]),
        (["*.*"], [{"aesgcm": key_config("key1")}]),
    )
    server = launch(**etcd_flags(etcd), encryption_provider_config=config)
    admin = server.admin
    assert admin.post("/api/v1/namespaces/default/secrets", secret("s")).status == 201
    assert admin.post("/api/v1/namespaces/default/configmaps", {"metadata": {"name": "c"}}).status == 201
    leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
    assert admin.post(leases, {"metadata": {"name": "l"}}).status == 201

    ciphertext = read_raw_etcd_value(etcd, "/registry/secrets/default/s")
    assert ciphertext.startswith(b"k8s:enc:aescbc:v1:key1:")
    assert (
        decrypt_aescbc(KEYS["key1"], ciphertext.removeprefix(b"k8s:enc:aescbc:v1:key1:"))["data"]["a"]
        == "aGlkZGVu"
    )

    ciphertext = read_raw_etcd_value(etcd, "/registry/configmaps/default/c").removeprefix(
        b"k8s:enc:aesgcm:v1:key2:"
    )
    plaintext = AESGCM(KEYS["key2"]).decrypt(
        ciphertext[:12], ciphertext[12:], b"/registry/configmaps/default/c"
    )
    assert json.loads(plaintext)["metadata"]["name"] == "c"

    ciphertext = read_raw_etcd_value(etcd, "/registry/leases/default/l").removeprefix(
        b"k8s:enc:secretbox:v1:box:"
    )
    assert json.loads(SecretBox(KEYS["box"]).decrypt(ciphertext))["metadata"]["name"] == "l"

    assert read_raw_etcd_value(etcd, "/registry/namespaces/default").startswith(b"k8s:enc:aesgcm:v1:key1:")
    assert admin.get("/api/v1/namespaces/default/secrets/s").json["data"] == {"a": "aGlkZGVu"}
    metrics = admin.get("/metrics").body.decode()
    assert (
        'apiserver_storage_transformation_operations_total{resource="secrets",status="OK",'
        'transformation_type="to_storage",transformer_prefix="k8s:enc:aescbc:v1:"} 1.0' in metrics
    )


def test_sqlite_datastore_stores_encrypted_values(launch: Launcher, tmp_path: Path) -> None:
    config = write_config(tmp_path / "e.yaml", (["secrets"], [{"aesgcm": key_config("key1")}]))
    server = launch(encryption_provider_config=config)
    text = "in-no-file-of-the-store"
    assert server.admin.post("/api/v1/namespaces/default/secrets", secret("s", text)).status == 201
    fetched = server.admin.get("/api/v1/namespaces/default/secrets/s").json
    assert server.admin.get("/api/v1/secrets").json["items"] != []
    server.stop()
    stored = b"".join(path.read_bytes() for path in server.folder.glob(f"store-{server.port}.sqlite*"))
    assert b"k8s:enc:aesgcm:v1:key1:" in stored
    assert fetched["data"]["a"].encode() not in stored
    restarted = launch(
        encryption_provider_config=config, datastore=f"sqlite:///{server.folder}/store-{server.port}.sqlite"
    )
    assert restarted.admin.get("/api/v1/namespaces/default/secrets/s").json["data"] == fetched["data"]


def test_restarted_server_reads_encrypted_and_plaintext_values(
    launch: Launcher, etcd: Etcd, tmp_path: Path
) -> None:
    plaintext_server = launch(**etcd_flags(etcd))
    assert plaintext_server.admin.post("/api/v1/namespaces/default/secrets", secret("old")).status == 201
    plaintext_server.stop()
    config = write_config(
        tmp_path / "e.yaml", (["secrets"], [{"aesgcm": key_config("key1")}, {"identity": {}}])
    )
    server_with_key = launch(**etcd_flags(etcd), encryption_provider_config=config)
    assert server_with_key.admin.post("/api/v1/namespaces/default/secrets", secret("new")).status == 201
    server_with_key.stop()

    encrypting_server = launch(**etcd_flags(etcd), encryption_provider_config=config)
    names = [
        item["metadata"]["name"] for item in encrypting_server.admin.get("/api/v1/secrets").json["items"]
    ]
    assert {"old", "new"} <= set(names)
    encrypting_server.stop()

    keyless_server = launch(**etcd_flags(etcd))
    rejected = keyless_server.admin.get("/api/v1/namespaces/default/secrets/new")
    assert (rejected.status, rejected.json["reason"]) == (500, "InternalError")
    assert keyless_server.admin.get("/api/v1/secrets").status == 500
    assert keyless_server.admin.get("/api/v1/namespaces/default/secrets/old").status == 200
    assert keyless_server.admin.get("/api/v1/configmaps").status == 200


def test_new_primary_key_is_reloaded_and_secret_replace_reencrypts(
    launch: Launcher, etcd: Etcd, tmp_path: Path
) -> None:
    path = tmp_path / "encryption.yaml"
    config = write_config(path, (["secrets"], [{"aescbc": key_config("key1")}, {"identity": {}}]))
    server = launch(
        **etcd_flags(etcd),
        encryption_provider_config=config,
        encryption_provider_config_automatic_reload="true",
    )
    admin = server.admin
    assert admin.post("/api/v1/namespaces/default/secrets", secret("s")).status == 201
    before = read_raw_etcd_value(etcd, "/registry/secrets/default/s")
    unchanged = admin.get("/api/v1/namespaces/default/secrets/s")
    assert admin.request("PUT", "/api/v1/namespaces/default/secrets/s", unchanged.json).status == 200
    assert read_raw_etcd_value(etcd, "/registry/secrets/default/s") == before, "nothing is stale yet"

    def has_reload_with_status(status: str) -> bool:
        lines = admin.get("/metrics").body.decode().splitlines()
        return any(f'status="{status}"' in line for line in lines if "automatic_reloads_total{" in line)

    path.write_text("apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresource: []\n")
    eventually(lambda: has_reload_with_status("failure"), "a bad file was not noticed")
    assert admin.get("/api/v1/namespaces/default/secrets/s").status == 200
    write_config(path, (["secrets"], [{"aescbc": key_config("key2", "key1")}, {"identity": {}}]))
    eventually(lambda: has_reload_with_status("success"), "the file was not read again")
    assert admin.get("/readyz/kms-providers").status == 200

    server.kubectl("replace", "-f", "-", stdin=server.kubectl("get", "secrets", "-A", "-o", "json"))
    ciphertext = read_raw_etcd_value(etcd, "/registry/secrets/default/s")
    assert ciphertext.startswith(b"k8s:enc:aescbc:v1:key2:")
    assert decrypt_aescbc(KEYS["key2"], ciphertext.removeprefix(b"k8s:enc:aescbc:v1:key2:"))["data"] == {
        "a": "aGlkZGVu"
    }
    after = admin.get("/api/v1/namespaces/default/secrets/s").json
    assert after["metadata"]["resourceVersion"] != unchanged.json["metadata"]["resourceVersion"]
    # Nothing is stale any more: an update without changes writes nothing.
    assert admin.merge_patch("/api/v1/namespaces/default/secrets/s", {}).json == after

    # What the storage version migrator sends: an apply that names nothing but the object.
    write_config(path, (["secrets"], [{"secretbox": key_config("box")}, {"aescbc": key_config("key2")}]))
    eventually(
        lambda: len(successful_reload_counts(admin)) == 1 and successful_reload_counts(admin)[0] == 2,
        "the file was not read again",
    )
    metadata = {key: after["metadata"][key] for key in ("uid", "resourceVersion")}
    migrated = admin.request(
        "PATCH",
        "/api/v1/namespaces/default/secrets/s?fieldManager=storage-version-migrator-controller",
        {"apiVersion": "v1", "kind": "Secret", "metadata": metadata},
        {"Content-Type": "application/apply-patch+yaml"},
    )
    assert migrated.status == 200
    assert read_raw_etcd_value(etcd, "/registry/secrets/default/s").startswith(b"k8s:enc:secretbox:v1:box:")
    fields = migrated.json["metadata"].get("managedFields") or []
    assert not any(entry["manager"].startswith("storage-version") for entry in fields)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        pytest.param("kind: X", "expected apiserver.config.k8s.io/v1, EncryptionConfiguration", id="kind"),
        pytest.param(
            "resources: [{resources: [secrets], providers: [{aescbc: {key: []}}]}]",
            "unknown field",
            id="unknown-key",
        ),
        pytest.param(
            "resources: [{resources: [secrets], providers: [{aesgcm: {keys: [{name: a, secret: AAAA}]}}]}]",
            'resources[0].providers[0].aesgcm.keys[0].secret: Invalid value: "REDACTED": secret is not of '
            "the expected length, got 3, expected one of [16 24 32]",
            id="short-key",
        ),
        pytest.param(
            "resources: [{resources: [secrets], providers: [{kms: {name: a, endpoint: 'unix:///x'}}]}]",
            "KMSv1 is not supported by KubeForge",
            id="kms-v1",
        ),
        pytest.param(
            "resources: [{resources: ['*.*'], providers: [{identity: {}}]}, "
            "{resources: [secrets], providers: [{identity: {}}]}]",
            'resource "secrets" is masked by earlier rule "*.*"',
            id="masked",
        ),
    ],
)
def test_invalid_encryption_config_exits_1_with_one_line_error(
    launch: Launcher, tmp_path: Path, text: str, said: str
) -> None:
    path = tmp_path / "bad.yaml"
    head = (
        ""
        if text.startswith("kind")
        else "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\n"
    )
    path.write_text(head + text)
    server = launch(wait=False, encryption_provider_config=str(path))
    assert server.process.wait(60) == 1
    assert said in only_line(server.log)


class KmsPlugin:
    """The KMS plugin's process and its keys."""

    def __init__(self, directory: Path) -> None:
        self.socket = directory / "kms.sock"
        self.state = directory / "kms.json"
        self.keys = {"one": os.urandom(32).hex(), "two": os.urandom(32).hex()}
        self.process: subprocess.Popen[str] | None = None
        self.use("one")

    def use(self, current: str, **extra_state: str) -> None:
        temporary = self.state.with_suffix(".new")
        temporary.write_text(json.dumps({"current": current, "keys": self.keys, **extra_state}))
        temporary.replace(self.state)

    def start(self) -> None:
        root = Path(__file__).parents[4]
        self.process = subprocess.Popen(
            [sys.executable, str(Path(__file__).parent / "kms_plugin.py"), str(self.socket), str(self.state)],
            stdout=subprocess.PIPE,
            text=True,
            cwd=root,
            env={**os.environ, "PYTHONPATH": str(root)},
        )
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == "serving\n"

    def stop(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.communicate()
            self.process = None


@pytest.fixture
def plugin(tmp_path: Path) -> Iterator[KmsPlugin]:
    plugin = KmsPlugin(tmp_path)
    with contextlib.ExitStack() as stack:
        stack.callback(plugin.stop)
        yield plugin


def decrypt_kms_value(plugin: KmsPlugin, key: str, value: bytes) -> tuple[Any, str]:
    """Returns the decrypted object and the ID of the key that encrypted it."""
    ciphertext = kms_pb2.EncryptedObject.FromString(value.removeprefix(b"k8s:enc:kms:v2:local:"))
    source = ciphertext.encryptedDEKSource
    seed = AESGCM(bytes.fromhex(plugin.keys[ciphertext.keyID])).decrypt(source[:12], source[12:], None)
    assert ciphertext.encryptedDEKSourceType == kms_pb2.HKDF_SHA256_XNONCE_AES_GCM_SEED
    data = ciphertext.encryptedData
    derived = HKDFExpand(hashes.SHA256(), 32, data[:32]).derive(seed)
    return json.loads(AESGCM(derived).decrypt(data[32:44], data[44:], key.encode())), ciphertext.keyID


def test_kms_plugin_encrypts_and_server_survives_its_outage(
    launch: Launcher, etcd: Etcd, tmp_path: Path, plugin: KmsPlugin
) -> None:
    kms = {"kms": {"apiVersion": "v2", "name": "local", "endpoint": f"unix://{plugin.socket}"}}
    config = write_config(tmp_path / "encryption.yaml", (["secrets"], [kms, {"identity": {}}]))
    flags = {**etcd_flags(etcd), "encryption_provider_config": config}
    plugin.start()
    server = launch(**flags)
    path, key = "/api/v1/namespaces/default/secrets", "/registry/secrets/default/s"
    assert server.admin.post(path, secret("s")).status == 201
    decrypted, key_id = decrypt_kms_value(plugin, key, read_raw_etcd_value(etcd, key))
    assert (decrypted["data"], key_id) == ({"a": "aGlkZGVu"}, "one")
    assert "[+]kms-providers ok" in server.admin.get("/readyz?verbose").body.decode()
    # A second server has a seed of its own, and has the plug-in decrypt the first one's.
    second = launch(**flags)
    assert second.admin.get(f"{path}/s").json["data"] == {"a": "aGlkZGVu"}
    assert server.admin.post(path, secret("later")).status == 201
    assert second.admin.get(f"{path}/later").status == 200
    assert second.admin.merge_patch(f"{path}/later", {"data": {"b": "Yg=="}}).status == 200
    assert server.admin.get(f"{path}/later").json["data"] == {"a": "aGlkZGVu", "b": "Yg=="}
    second.stop()
    server.stop()

    # Another server starts while the plug-in is away: it cannot read, and says so.
    plugin.stop()
    periods = {"control_plane.apiserver.storage.encryption.kms.UNHEALTHY_INTERVAL": 0.5}
    server = launch(**flags, wait=False, periods=periods)

    def not_ready() -> bool:
        try:
            response = server.admin.get("/readyz?verbose").body.decode()
        except OSError:
            return False
        return "[-]kms-providers failed" in response and "[+]informer-sync ok" in response

    eventually(not_ready, "the server did not start without the plug-in")
    assert server.admin.get(f"{path}/s").status == 500
    assert server.admin.post(path, secret("t")).status == 500
    assert server.admin.get("/api/v1/configmaps").status == 200

    # It comes back with a newer key: old values are read, and written anew by an update without changes.
    plugin.use("two")
    plugin.start()
    eventually(lambda: server.admin.get(f"{path}/s").status == 200, "the secret stayed unreadable")
    read = server.admin.get(f"{path}/s").json
    assert read["data"] == {"a": "aGlkZGVu"}
    assert server.admin.get("/readyz").status == 200
    assert server.admin.request("PUT", f"{path}/s", read).status == 200
    assert decrypt_kms_value(plugin, key, read_raw_etcd_value(etcd, key))[1] == "two"
    metrics = server.admin.get("/metrics").body.decode()
    assert "apiserver_envelope_encryption_key_id_hash_total" in metrics
    assert 'grpc_status_code="OK",method_name="/v2.KeyManagementService/Decrypt"' in metrics
    listed = server.admin.get("/api/v1/secrets")
    assert listed.status == 200
