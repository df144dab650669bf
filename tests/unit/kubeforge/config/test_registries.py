"""Which hosts containerd pulls images from, and what is rejected before anything is changed."""

import pytest

from kubeforge.config import registries

Settings = registries.RegistrySettings
PEM = "-----BEGIN CERTIFICATE-----\n"


def urls(settings: dict[str, Settings], name: str) -> list[str]:
    (entry,) = [
        candidate for candidate in registries.containerd_registries(settings) if candidate["name"] == name
    ]
    return [host["url"] for host in (*entry["hosts"], entry["server"])]


def test_registry_mirrors_are_tried_before_upstream_registry() -> None:
    settings = {"docker.io": Settings(mirrors=("https://a.example/", "https://b.example/v2/hub"))}
    expected = ["https://a.example", "https://b.example/v2/hub", "https://registry-1.docker.io"]
    assert urls(settings, "docker.io") == expected
    (hub,) = registries.containerd_registries(settings)
    assert [host["override_path"] for host in hub["hosts"]] == [False, True]
    no_fallback = {"docker.io": Settings(mirrors=("https://a.example",), fallback=False)}
    assert urls(no_fallback, "docker.io") == ["https://a.example"]


def test_registry_settings_also_apply_when_used_as_mirror() -> None:
    settings = {
        "docker.io": Settings(mirrors=("https://a.example:5000/hub",)),
        "a.example:5000": Settings(insecure=True, ca=PEM, username="me", password="pw"),
    }
    (hub, _) = registries.containerd_registries(settings)
    assert [(host["url"], host["ca"], host["skip_verify"]) for host in hub["hosts"]] == [
        ("https://a.example:5000/hub", "a.example:5000", True),
        ("http://a.example:5000/hub", "", False),
    ]
    assert registries.registry_credentials(settings) == [
        {"host": "a.example:5000", "username": "me", "password": "pw"}
    ]


def test_wildcard_registry_mirror_becomes_default_host() -> None:
    settings = {"*": Settings(mirrors=("https://a.example",))}
    assert urls(settings, "_default") == ["https://a.example", ""]


def test_docker_hub_credentials_use_registry_1_host() -> None:
    (credentials,) = registries.registry_credentials({"docker.io": Settings(username="me", password="pw")})
    assert credentials["host"] == "registry-1.docker.io"


@pytest.mark.parametrize(
    ("name", "registry", "text"),
    [
        ("https://a.example", Settings(), "is not a registry; write its host"),
        ("a.example/team", Settings(), "is not a registry; write its host"),
        ("a.example", Settings(mirrors=("b.example",)), "is not a URL; write https://b.example"),
        ("a.example", Settings(fallback=False), "requires at least one mirror"),
        ("a.example", Settings(username="me"), "username and password must be set together"),
        ("a.example", Settings(ca="ca.crt"), "expected certificates in PEM"),
        ("*", Settings(ca=PEM), "apply to a single registry"),
    ],
)
def test_invalid_registry_settings_are_reported(name: str, registry: Settings, text: str) -> None:
    (problem,) = registries.validate_settings({name: registry})
    assert text in problem[1]
    assert not list(
        registries.validate_settings({"a.example:5000": Settings(ca=PEM), "*": Settings(insecure=True)})
    )
