"""Which credentials match which image, in all the spellings that users and Docker write."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet.runtime import registry_credentials


def secret(document: object, key: str = ".dockerconfigjson") -> dict[str, Any]:
    data = {key: base64.b64encode(json.dumps(document).encode()).decode()}
    return {"metadata": {"name": "s", "namespace": "n", "uid": "1"}, "data": data}


def matching_registries(image: str, *registries: str) -> list[str]:
    """The registry entries whose credentials would be used for an image. Each is its own username."""
    entries = {registry: {"username": registry, "password": "pw"} for registry in registries}
    return [
        credentials.username
        for credentials in registry_credentials.matching_credentials(
            registry_credentials.read(entries), registry_credentials.image_repository(image)
        )
    ]


@pytest.mark.parametrize(
    ("image", "name"),
    [
        ("busybox", "docker.io/library/busybox"),
        ("busybox:1", "docker.io/library/busybox"),
        ("team/app@sha256:00", "docker.io/team/app"),
        ("docker.io/busybox", "docker.io/library/busybox"),
        ("index.docker.io/team/app:1", "docker.io/team/app"),
        ("localhost/app", "localhost/app"),
        ("localhost:5000/a/b:1@sha256:00", "localhost:5000/a/b"),
        ("registry.example/app", "registry.example/app"),
    ],
)
def test_image_name_is_normalized_to_full_repository(image: str, name: str) -> None:
    assert registry_credentials.image_repository(image) == name


@pytest.mark.parametrize(
    "place",
    [
        "https://index.docker.io/v1/",
        "https://index.docker.io/v1",
        "http://index.docker.io/v2/",
        "index.docker.io",
        "docker.io",
        "https://docker.io/",
        "docker.io/library",
        "*.io",
        "https://registry-1.docker.io/v2/",
    ],
)
@pytest.mark.parametrize("image", ["busybox", "docker.io/library/busybox:1", "index.docker.io/busybox"])
def test_all_docker_hub_aliases_match(place: str, image: str) -> None:
    assert matching_registries(image, place) == [place]


@pytest.mark.parametrize(
    ("image", "place", "used"),
    [
        ("registry.example/a:1", "registry.example", True),
        ("registry.example/a:1", "https://registry.example/v2/", True),
        ("registry.example/team/a", "registry.example/team", True),
        ("registry.example/other/a", "registry.example/team", False),
        ("registry.example:5000/a", "registry.example:5000", True),
        ("registry.example:5000/a", "registry.example", False),
        ("registry.example/a", "registry.example:5000", False),
        ("eu.registry.example/a", "*.registry.example", True),
        ("eu.registry.example/a", "e*.registry.*", True),
        ("eu.registry.example/a", "*.example", False),
        ("registry.example/a", "docker.io", False),
        ("registry.example/a", "index.docker.io", False),
        ("busybox", "docker.io/team", False),
        ("busybox", "registry.example", False),
    ],
)
def test_credentials_match_by_host_port_and_path(image: str, place: str, used: bool) -> None:
    assert bool(matching_registries(image, place)) is used


def test_most_specific_credentials_are_tried_first() -> None:
    registries = ["registry.example", "registry.example/team/app", "registry.example/team"]
    assert matching_registries("registry.example/team/app:1", *registries) == [
        registries[1],
        registries[2],
        registries[0],
    ]


def test_dockercfg_and_dockerconfigjson_are_read_and_invalid_secrets_skipped() -> None:
    entry = {"auth": base64.b64encode(b"me:a:b").decode().rstrip("=")}
    old, new = secret({"a.example": entry}, ".dockercfg"), secret({"auths": {"b.example": entry}})
    broken = [
        secret([]),
        secret({"auths": {"c.example": 1}}),
        secret({"auths": {"c.example": {"auth": "bm8="}}}),
        {"data": {".dockercfg": "e30"}},
        {"data": {"other": ""}},
    ]
    all_credentials = registry_credentials.credentials_from_secrets([*broken, old, new])
    assert [(entry.place, entry.username, entry.password) for entry in all_credentials] == [
        ("a.example", "me", "a:b"),
        ("b.example", "me", "a:b"),
    ]
    assert all_credentials[0].origin == registry_credentials.Origin("Secret", "1", "n", "s")


def test_node_credentials_are_read_from_kubelet_root_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "root").mkdir()
    assert registry_credentials.node_credentials(str(tmp_path / "root")) == []
    (tmp_path / "root" / ".dockercfg").write_text('{"old.example": {"username": "a"}}')
    assert [entry.place for entry in registry_credentials.node_credentials(str(tmp_path / "root"))] == [
        "old.example"
    ]
    (tmp_path / "root" / "config.json").write_text('{"auths": {"new.example": {"username": "a"}}}')
    (credentials,) = registry_credentials.node_credentials(str(tmp_path / "root"))
    assert (credentials.place, credentials.origin) == ("new.example", None)


def test_credential_hash_matches_upstream() -> None:
    """SHA-256 of ``{"username":"a","password":"\\u003cb\\u003e"}``."""
    credentials = registry_credentials.RegistryCredentials(place="x", username="a", password="<b>")
    assert credentials.credential_hash == "d11b780fc694edd01fe9383f0f929ee3aa4fe7e67ef7a1df5beda82dc314dc5e"


LONG_PASSWORD = "p" * 80
WRAPPED = base64.encodebytes(f"me:{LONG_PASSWORD}".encode()).decode()


@pytest.mark.parametrize(
    "document",
    [
        pytest.param({"AUTHS": {"r.test": {"UserName": "me", "Password": LONG_PASSWORD}}}, id="capitalized"),
        pytest.param({"auths": {"r.test": {"Auth": WRAPPED}}}, id="wrapped"),
        pytest.param({"auths": {"r.test": {"auth": WRAPPED.replace("=", "")}}}, id="wrapped-unpadded"),
        pytest.param({"auths": {"a.test": None, "r.test": {"auth": WRAPPED, "email": None}}}, id="nulls"),
    ],
)
def test_pull_secret_is_read_in_each_spelling_that_upstream_reads(document: object) -> None:
    credentials = registry_credentials.credentials_from_secrets([secret(document)])[-1]
    assert (credentials.username, credentials.password) == ("me", LONG_PASSWORD)


def test_pull_secret_with_a_numeric_password_is_skipped() -> None:
    document = {"auths": {"r.test": {"username": "me", "password": 1234}}}
    assert registry_credentials.credentials_from_secrets([secret(document)]) == []


def test_type_of_a_pull_secret_selects_its_key() -> None:
    legacy = secret({"r.test": {"username": "legacy"}}, ".dockercfg")
    both = {**legacy, "type": "kubernetes.io/dockercfg", "data": secret({})["data"] | legacy["data"]}
    assert [entry.username for entry in registry_credentials.credentials_from_secrets([both])] == ["legacy"]
