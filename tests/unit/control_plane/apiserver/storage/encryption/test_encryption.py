"""Encryption at rest without a server: ciphers, provider chains, the config file and the KMS seed."""

import base64
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from control_plane.apiserver.storage.encryption import configuration, kms, providers, transformer
from control_plane.apiserver.storage.encryption.proto import kms_pb2 as pb
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
from control_plane.lib.datastore_files import encryption_at_rest
from control_plane.lib.grpc.channel import Channel

KEY = bytes(range(32))
PATH = b"/registry/secrets/default/a"
CIPHERS = [
    pytest.param(encryption_at_rest.AesGcm(KEY), True, id="aesgcm"),
    pytest.param(encryption_at_rest.AesCbc(KEY), False, id="aescbc"),
    pytest.param(encryption_at_rest.SecretBox(KEY), False, id="secretbox"),
    pytest.param(encryption_at_rest.DerivedKeyGcm(KEY), True, id="derived"),
]


@pytest.mark.parametrize(("cipher", "bound"), CIPHERS)
def test_encrypted_value_is_bound_to_its_storage_key(cipher: encryption_at_rest.Cipher, bound: bool) -> None:
    ciphertext = cipher.encrypt(PATH, b"value")
    assert b"value" not in ciphertext and ciphertext != cipher.encrypt(PATH, b"value")
    assert cipher.decrypt(PATH, ciphertext) == b"value"
    if bound:
        with pytest.raises(encryption_at_rest.CipherError):
            cipher.decrypt(PATH + b"2", ciphertext)


@pytest.mark.parametrize(("cipher", "bound"), CIPHERS)
@given(value=st.binary(max_size=120))
def test_decrypting_garbage_raises_only_cipher_error(
    cipher: encryption_at_rest.Cipher, bound: bool, value: bytes
) -> None:
    try:
        cipher.decrypt(PATH, value)
    except encryption_at_rest.CipherError:
        return
    assert not bound, "an authenticated cipher opened garbage"


def provider_chain(*provided: dict[str, Any]) -> providers.Chain:
    config = configfile.decode(
        {"resources": [{"resources": ["secrets"], "providers": list(provided)}]},
        configuration.EncryptionConfiguration,
        "test",
    )
    result = providers.build_rules(config, "").chain_for_resource("", "secrets")
    assert result is not None
    return result


def key_config(*names: str) -> dict[str, Any]:
    entries = [
        {"name": name, "secret": base64.b64encode(name.encode().ljust(32, b"x")).decode()} for name in names
    ]
    return {"keys": entries}


def encrypt(chain: providers.Chain) -> bytes:
    return chain.encrypt("secrets", PATH, b"{}")


def decrypt(chain: providers.Chain, value: bytes) -> tuple[bytes, bool]:
    decrypted = chain.decrypt("secrets", PATH, value)
    return decrypted.value, decrypted.stale


def test_value_is_stale_unless_encrypted_by_first_provider_and_key() -> None:
    old = encrypt(provider_chain({"aescbc": key_config("a")}))
    assert decrypt(provider_chain({"aescbc": key_config("a", "b")}), old) == (b"{}", False)
    assert decrypt(provider_chain({"aescbc": key_config("b", "a")}), old) == (b"{}", True)
    assert decrypt(provider_chain({"aesgcm": key_config("a")}, {"aescbc": key_config("a")}), old) == (
        b"{}",
        True,
    )
    assert decrypt(provider_chain({"aescbc": key_config("b")}, {"aescbc": key_config("a")}), old) == (
        b"{}",
        True,
    )
    assert decrypt(provider_chain({"identity": {}}, {"aescbc": key_config("a")}), old) == (b"{}", True)
    assert decrypt(provider_chain({"aescbc": key_config("a")}, {"identity": {}}), b"{}") == (b"{}", True)
    assert decrypt(provider_chain({"identity": {}}), b"{}") == (b"{}", False)


@pytest.mark.parametrize(
    ("provided", "said"),
    [
        pytest.param(
            {"aescbc": key_config("b")}, "no matching key was found for the provided AES", id="other key"
        ),
        pytest.param({"secretbox": key_config("a")}, "no matching prefix found", id="other provider"),
        pytest.param({"identity": {}}, "no matching prefix found", id="no key"),
    ],
)
def test_value_no_provider_can_decrypt_raises_error(provided: dict[str, Any], said: str) -> None:
    old = encrypt(provider_chain({"aescbc": key_config("a")}))
    with pytest.raises(encryption_at_rest.CipherError, match=said):
        provider_chain(provided).decrypt("secrets", PATH, old)


@pytest.mark.parametrize(
    ("key", "place"),
    [
        ("/registry/secrets/default/a", ("", "secrets")),
        ("/registry/services/specs/default/a", ("", "services")),
        ("/registry/services/endpoints/default/a", ("", "endpoints")),
        ("/registry/minions/n1", ("", "nodes")),
        ("/registry/events/default/a", ("", "events")),
        ("/registry/deployments/default/a", ("apps", "deployments")),
        ("/registry/ingress/default/a", ("networking.k8s.io", "ingresses")),
        ("/registry/apiregistration.k8s.io/apiservices/v1.", ("apiregistration.k8s.io", "apiservices")),
        ("/registry/example.com/widgets/default/a", ("example.com", "widgets")),
        ("/registry/ranges/serviceips", None),
        ("/registry/masterleases/10.0.0.1", None),
        ("compact_rev_key", None),
    ],
)
def test_group_resource_is_parsed_from_storage_key(key: str, place: tuple[str, str] | None) -> None:
    assert transformer.group_resource_of(key) == place


def resource_rule(*resources: str, **provider: Any) -> dict[str, Any]:
    return {"resources": list(resources), "providers": [provider or {"identity": {}}]}


@pytest.mark.parametrize(
    ("rules", "said"),
    [
        pytest.param([], "resources: Required value: at least one resources is required", id="empty"),
        pytest.param([resource_rule()], "resources[0].resources: Required value", id="no resources"),
        pytest.param(
            [resource_rule("Secrets")], "resource name should not contain capital letters", id="capitals"
        ),
        pytest.param(
            [resource_rule("*")], "use '*.' to encrypt all the resources from core API group", id="star"
        ),
        pytest.param([resource_rule("secrets", "*.")], "using overlapping resources such as", id="overlap"),
        pytest.param(
            [resource_rule("secrets", "secrets")],
            "the same resource cannot be specified multiple times",
            id="twice",
        ),
        pytest.param(
            [resource_rule("*.events.k8s.io")], "Use 'events' instead in the config file", id="events"
        ),
        pytest.param(
            [resource_rule("jobs.extensions")], "'extensions' group has been removed", id="extensions"
        ),
        pytest.param(
            [resource_rule("pods.*")],
            "encrypting the same resource across groups is not supported",
            id="across",
        ),
        pytest.param([resource_rule("apiserveripinfo")], "do not have REST API/s", id="no API"),
        pytest.param(
            [resource_rule("*.apps"), resource_rule("deployments.apps")],
            'resource "deployments.apps" is masked by earlier rule "*.apps"',
            id="masked",
        ),
        pytest.param(
            [resource_rule("secrets", identity={}, aesgcm=key_config("a"))],
            "more than one provider specified in a single element",
            id="two in one",
        ),
        pytest.param(
            [resource_rule("secrets", aescbc={})], "Required value: at least one keys is required", id="keys"
        ),
        pytest.param(
            [resource_rule("secrets", aescbc={"keys": [{"name": "a", "secret": "?"}]})],
            "secrets must be base64 encoded",
            id="base64",
        ),
        pytest.param(
            [resource_rule("secrets", kms={"apiVersion": "v2", "name": "a:b", "endpoint": "unix:///x"})],
            "must not contain ':'",
            id="name of a plug-in",
        ),
        pytest.param(
            [resource_rule("secrets", kms={"apiVersion": "v2", "name": "a", "endpoint": "tcp://x"})],
            'unsupported scheme "tcp" for KMS provider, only unix is supported',
            id="endpoint",
        ),
        pytest.param(
            [
                resource_rule(
                    "secrets", kms={"apiVersion": "v2", "name": "a", "endpoint": "unix:///x", "cachesize": 1}
                )
            ],
            "cachesize is not supported in v2",
            id="cache size",
        ),
    ],
)
def test_invalid_encryption_config_is_rejected_with_upstream_message(
    tmp_path: Path, rules: list[Any], said: str
) -> None:
    path = tmp_path / "config.yaml"
    document = {"apiVersion": configuration.API_VERSION, "kind": configuration.KIND, "resources": rules}
    path.write_text(yaml.safe_dump(document))
    with pytest.raises(UsageError) as raised:
        configuration.load(str(path))
    assert said in str(raised.value)
    assert "\n" not in str(raised.value)


class Plugin(kms.Plugin):
    """An in-memory KMS plugin."""

    def __init__(self) -> None:
        self.time = 1000.0
        self.key_id = "one"
        self.encrypt_as = ""
        self.down = False
        self.call_count = 0
        super().__init__("local", "unix:///nowhere", 1.0, now=lambda: self.time)

    async def call(self, method: str, request: Any, response: Any) -> Any:
        if method == "Status":
            return pb.StatusResponse(version="v2", healthz="ok", key_id=self.key_id)
        if method == "Encrypt":
            key_id = self.encrypt_as or self.key_id
            return pb.EncryptResponse(ciphertext=b"sealed:" + request.plaintext, key_id=key_id)
        self.call_count += 1
        if self.down:
            raise kms.PluginError("gone", unavailable=True)
        return pb.DecryptResponse(plaintext=request.ciphertext.removeprefix(b"sealed:"))

    async def probe_now(self) -> str | None:
        self._last_probe_time = 0.0
        return await self.probe_health()


async def test_kms_key_rotation_makes_older_values_stale() -> None:
    plugin = Plugin()
    envelope = kms.Envelope(plugin)
    assert await plugin.probe_now() is None
    old = envelope.encrypt(PATH, b"{}")
    assert envelope.decrypt(PATH, old) == (b"{}", False)
    plugin.key_id = "two"
    assert await plugin.probe_now() is None
    assert envelope.decrypt(PATH, old) == (b"{}", True)
    assert envelope.decrypt(PATH, envelope.encrypt(PATH, b"{}")) == (b"{}", False)

    second_envelope = kms.Envelope(plugin)
    with pytest.raises(encryption_at_rest.CipherError, match="failed to decrypt DEK"):
        second_envelope.decrypt(PATH, old)
    await second_envelope.prefetch_seed(old)
    assert second_envelope.decrypt(PATH, old) == (b"{}", True)


async def test_unparsable_kms_response_raises_plugin_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async def garbage_response(*_: object) -> bytes:
        return b"HTTP/1.1 400 Bad Request"

    monkeypatch.setattr(Channel, "unary", garbage_response)
    plugin = kms.Plugin("local", "unix:///nowhere", 1.0)
    with pytest.raises(kms.PluginError, match="failed to unmarshal"):
        await plugin.call("Status", pb.StatusRequest(), pb.StatusResponse)


async def test_kms_outage_stops_writes_after_three_minutes_but_not_reads() -> None:
    plugin = Plugin()
    envelope = kms.Envelope(plugin)
    with pytest.raises(encryption_at_rest.CipherError, match="nil transformer"):
        envelope.encrypt(PATH, b"{}")
    await plugin.probe_now()
    old = envelope.encrypt(PATH, b"{}")
    plugin.time += 170
    assert envelope.encrypt(PATH, b"{}")
    plugin.time += 11
    with pytest.raises(encryption_at_rest.CipherError, match="expired at"):
        envelope.encrypt(PATH, b"{}")
    assert envelope.decrypt(PATH, old) == (b"{}", False)
    await plugin.probe_now()
    assert envelope.encrypt(PATH, b"{}")


async def test_inconsistent_kms_key_id_is_unhealthy_and_old_seed_is_kept() -> None:
    plugin = Plugin()
    await plugin.probe_now()
    before = plugin.seed
    plugin.key_id, plugin.encrypt_as = "two", "three"
    problem = await plugin.probe_now()
    assert problem is not None and "failed to rotate DEK" in problem
    assert plugin.seed is before
    plugin.key_id, plugin.encrypt_as = "", ""
    assert "keyID is empty" in (await plugin.probe_now() or "")


async def test_unresponsive_kms_plugin_is_not_called_until_healthy() -> None:
    plugin = Plugin()
    await plugin.probe_now()
    values = [kms.Envelope(plugin).encrypt(PATH, b"{}")]
    plugin.key_id = "two"
    await plugin.probe_now()
    values.append(kms.Envelope(plugin).encrypt(PATH, b"{}"))
    plugin.key_id = "three"
    await plugin.probe_now()

    reader = kms.Envelope(plugin)
    plugin.down = True
    for value in values * 3:
        await reader.prefetch_seed(value)
    assert plugin.call_count == 1, "the watch cache must not wait for each value"
    recovered: list[bool] = []
    plugin.on_recovered = lambda: recovered.append(True)
    for value in values:
        with pytest.raises(encryption_at_rest.CipherError):
            reader.decrypt(PATH, value)
    plugin.down = False
    await plugin.probe_now()
    assert recovered == [True]
    for value in values:
        await reader.prefetch_seed(value)
        assert reader.decrypt(PATH, value) == (b"{}", True)


@pytest.mark.parametrize(
    ("endpoint", "target"),
    [
        ("unix:///var/run/kms.sock", "unix:///var/run/kms.sock"),
        ("unix:///@kms", "unix:///@kms"),
        ("unix://@kms", "unix:///@kms"),
    ],
)
def test_kms_endpoints_may_be_abstract_sockets(endpoint: str, target: str) -> None:
    assert kms.channel_target(endpoint) == target


@given(value=st.binary(max_size=200))
def test_kms_envelope_rejects_garbage_values(value: bytes) -> None:
    with pytest.raises(encryption_at_rest.CipherError):
        kms.Envelope(Plugin()).decrypt(PATH, value)
