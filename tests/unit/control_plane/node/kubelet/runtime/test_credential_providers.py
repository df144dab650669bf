"""Image credential providers, tested by running a small real one."""

import json
import os
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import tokens
from control_plane.node.kubelet.runtime import credential_providers, provider_config
from control_plane.node.kubelet.runtime.credential_providers import CredentialProviders

V1 = "credentialprovider.kubelet.k8s.io/v1"
POD = {"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"serviceAccountName": "builder"}}
AUDIENCE = {
    "serviceAccountTokenAudience": "registry",
    "cacheType": "ServiceAccount",
    "requireServiceAccount": True,
    "requiredServiceAccountAnnotationKeys": ["example.com/role"],
}


class Accounts:
    """One ServiceAccount with the given tokens."""

    def __init__(self, *tokens: str, annotations: dict[str, str] | None = None) -> None:
        self._tokens = list(tokens)
        self._annotations = {"example.com/role": "puller"} if annotations is None else annotations

    async def get(self, namespace: str, name: str) -> dict[str, Any]:
        return {"metadata": {"name": name, "uid": "account", "annotations": self._annotations}}

    async def token(self, pod: object, audience: str, account_uid: str = "") -> str:
        return self._tokens.pop(0)


class FakeCredentialProvider:
    """A credential provider that responds with ``answer`` and records its requests."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self.clock = FakeClock()
        executable = directory / "helper"
        executable.write_text(
            f'#!/bin/sh\ncat >> {directory}/asked\necho "$1 $PLACE" >> {directory}/called\n'
            f"cat {directory}/answer\n"
        )
        executable.chmod(0o755)
        self.answer()

    def answer(self, key: str = "Image", version: str = V1, password: str = "pw", **fields: Any) -> None:
        auth = {"*.example": {"username": "robot", "password": password}}
        kind = {"kind": "CredentialProviderResponse", "apiVersion": version}
        (self.folder / "answer").write_text(json.dumps({**kind, "cacheKeyType": key, "auth": auth, **fields}))

    def start(self, accounts: Accounts | None = None, **fields: Any) -> CredentialProviders:
        entry = {
            "name": "helper",
            "matchImages": ["*.example"],
            "defaultCacheDuration": "1m",
            "apiVersion": V1,
        }
        defaults = {"args": ["get"], "env": [{"name": "PLACE", "value": "here"}]}
        loaded = provider_config.load(self.write({**entry, **defaults, **fields}), str(self.folder))
        return CredentialProviders(loaded, str(self.folder), self.clock, accounts)  # type: ignore[arg-type]

    def write(self, *providers: dict[str, Any]) -> str:
        head = {"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig"}
        path = self.folder / "config.yaml"
        path.write_text(json.dumps({**head, "providers": providers}))
        return str(path)

    @property
    def received_requests(self) -> list[dict[str, Any]]:
        path = self.folder / "asked"
        return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


@pytest.fixture
def program(tmp_path: Path) -> FakeCredentialProvider:
    return FakeCredentialProvider(tmp_path)


async def test_credential_provider_is_called_for_matching_images(program: FakeCredentialProvider) -> None:
    providers = program.start()
    (credential,) = await providers.credentials_for(POD, "eu.example/a")
    assert (credential.place, credential.username, credential.password, credential.origin) == (
        "*.example",
        "robot",
        "pw",
        None,
    )
    assert await providers.credentials_for(POD, "docker.io/library/busybox") == []
    assert program.received_requests == [
        {"kind": "CredentialProviderRequest", "apiVersion": V1, "image": "eu.example/a"}
    ]
    assert (program.folder / "called").read_text() == "get here\n"


@pytest.mark.parametrize(
    ("key", "calls"),
    [("Image", 3), ("Registry", 2), ("Global", 1)],
)
async def test_provider_response_is_cached_by_cache_key_type(
    program: FakeCredentialProvider, key: str, calls: int
) -> None:
    program.answer(key)
    providers = program.start()
    for image in ("eu.example/a", "eu.example/a", "eu.example/b", "us.example/a"):
        assert await providers.credentials_for(POD, image)
    assert len(program.received_requests) == calls
    await program.clock.advance(61)
    await providers.credentials_for(POD, "eu.example/a")
    assert len(program.received_requests) == calls + 1


async def test_provider_response_cache_duration_is_honored(program: FakeCredentialProvider) -> None:
    program.answer(cacheDuration="0s")
    providers = program.start()
    for _ in range(2):
        await providers.credentials_for(POD, "eu.example/a")
    program.answer(cacheDuration="1h")
    for _ in range(2):
        await providers.credentials_for(POD, "eu.example/a")
        await program.clock.advance(300)
    assert len(program.received_requests) == 3


@pytest.mark.parametrize(
    "spoil",
    [
        lambda program: program.answer("Everything"),
        lambda program: program.answer(version="credentialprovider.kubelet.k8s.io/v1beta1"),
        lambda program: program.answer(secret="x"),
        lambda program: (program.folder / "answer").write_text("no"),
        lambda program: (program.folder / "answer").unlink(),
    ],
    ids=["cache-key", "version", "unknown-field", "no-json", "exit-code"],
)
async def test_invalid_provider_response_yields_no_credentials_and_is_not_cached(
    program: FakeCredentialProvider, spoil: Callable[[FakeCredentialProvider], None]
) -> None:
    providers = program.start()
    spoil(program)
    assert await providers.credentials_for(POD, "eu.example/a") == []
    program.answer()
    assert await providers.credentials_for(POD, "eu.example/a")


async def test_credential_provider_gets_pod_service_account_token(program: FakeCredentialProvider) -> None:
    providers = program.start(Accounts("first", "second"), tokenAttributes=AUDIENCE)
    for _ in range(2):
        (credential,) = await providers.credentials_for(POD, "eu.example/a")
    assert (
        credential.origin is not None
        and credential.origin.kind == "ServiceAccount"
        and credential.origin.uid == "account"
    )
    (request,) = program.received_requests
    assert request["serviceAccountToken"] == "first"
    assert request["serviceAccountAnnotations"] == {"example.com/role": "puller"}

    per_token = program.start(Accounts("first", "second"), tokenAttributes={**AUDIENCE, "cacheType": "Token"})
    for _ in range(2):
        await per_token.credentials_for(POD, "eu.example/a")
    assert len(program.received_requests) == 3


async def test_provider_gets_new_token_after_service_account_is_recreated(
    program: FakeCredentialProvider,
) -> None:
    class Server:
        """Has one ServiceAccount, and issues tokens that name the UID for which they were requested."""

        uid = ""

        async def get(self, *_: object) -> dict[str, Any]:
            return {"metadata": {"uid": self.uid, "annotations": {"example.com/role": "puller"}}}

        async def create(self, _: object, request: dict[str, Any], *__: object, **___: object) -> Any:
            token = request.get("metadata", {}).get("uid", "unbound")
            expiration = (program.clock.now() + timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M:%SZ")
            return {"status": {"token": token, "expirationTimestamp": expiration}}

    server: Any = Server()
    accounts: Any = credential_providers.Accounts(server, tokens.TokenManager(server, program.clock))
    providers = program.start(accounts, tokenAttributes=AUDIENCE)
    for uid in ("old", "new"):
        server.uid = uid
        await providers.credentials_for(POD, "eu.example/a")
    assert [request["serviceAccountToken"] for request in program.received_requests] == ["old", "new"]


async def test_provider_is_skipped_without_required_service_account_annotations(
    program: FakeCredentialProvider,
) -> None:
    accounts = Accounts("first", annotations={})
    assert await program.start(accounts, tokenAttributes=AUDIENCE).credentials_for(POD, "eu.example/a") == []
    static = {**POD, "spec": {}}
    assert (
        await program.start(accounts, tokenAttributes=AUDIENCE).credentials_for(static, "eu.example/a") == []
    )
    assert program.received_requests == []


async def test_provider_cannot_return_service_account_token_as_cached_password(
    program: FakeCredentialProvider,
) -> None:
    program.answer(password="first")
    providers = program.start(Accounts("first"), tokenAttributes=AUDIENCE)
    assert await providers.credentials_for(POD, "eu.example/a") == []


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"name": "other"}, "plugin binary executable .*/other did not exist"),
        ({"name": "../helper"}, "has to be the name of a program"),
        ({"matchImages": []}, "at least 1 item in matchImages is required"),
        ({"defaultCacheDuration": "-1s"}, "must be greater than or equal to 0"),
        ({"apiVersion": "v1"}, "'v1' is not one of"),
        ({"arguments": []}, "unknown field .*arguments"),
        (
            {"tokenAttributes": {**AUDIENCE, "requireServiceAccount": False}},
            "requireServiceAccount: cannot be",
        ),
        ({"tokenAttributes": {**AUDIENCE, "cacheType": "Pod"}}, "cacheType"),
    ],
)
def test_invalid_credential_provider_config_is_rejected_at_startup(
    program: FakeCredentialProvider, fields: dict[str, Any], text: str
) -> None:
    with pytest.raises(UsageError, match=text):
        program.start(**fields)


def test_credential_provider_config_directory_is_read_in_name_order(program: FakeCredentialProvider) -> None:
    entry = {"matchImages": ["a"], "defaultCacheDuration": "0s", "apiVersion": V1}
    configurations = program.folder / "configurations"
    configurations.mkdir()
    for name in ("b", "a"):
        os.symlink("helper", program.folder / name)
        os.replace(program.write({**entry, "name": name}), configurations / f"{name}.yaml")
    loaded = provider_config.load(str(configurations), str(program.folder))
    assert [provider.name for provider in loaded] == ["a", "b"]
    assert credential_providers.CredentialProviders(loaded, str(program.folder), program.clock, None)


async def test_null_in_a_response_stands_for_an_omitted_field(tmp_path: Path) -> None:
    plugin = FakeCredentialProvider(tmp_path)
    plugin.answer(auth={"a.example": None, "b.example": {"username": None, "password": "pw"}})
    credentials = await plugin.start().credentials_for(POD, "b.example/app")
    assert [(entry.username, entry.password) for entry in credentials] == [("", ""), ("", "pw")]


def test_subdirectories_of_a_config_directory_are_ignored(tmp_path: Path) -> None:
    FakeCredentialProvider(tmp_path).start()
    (tmp_path / "old.yaml").mkdir()
    assert [provider.name for provider in provider_config.load(str(tmp_path), str(tmp_path))] == ["helper"]
