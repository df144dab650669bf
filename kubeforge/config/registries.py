"""The `registries` setting: each registry's credentials and TLS, and the order in which mirrors are tried."""

import re
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

import msgspec

ALL = "*"
"""Stands for every registry that has no entry of its own."""
_NAME = re.compile(r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?(:[0-9]{1,5})?$")
_HUB = {"docker.io": "registry-1.docker.io"}


class RegistrySettings(msgspec.Struct, frozen=True, kw_only=True):
    """How nodes pull from one registry. The settings also apply when it is used as a mirror."""

    mirrors: tuple[str, ...] = ()
    """Mirror URLs, which are tried in order before the registry."""
    fallback: bool = True
    """Contacts the registry itself if the mirrors fail."""
    username: str = ""
    """The user name for pods without an image pull secret."""
    password: str = ""
    """The user's password."""
    ca: str = ""
    """The registry's CA certificates (PEM)."""
    insecure: bool = False
    """Skips TLS verification and allows plain HTTP."""


def validate_settings(registries: Mapping[str, RegistrySettings]) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each error with its keys below `registries`."""
    for name, registry in registries.items():
        if name != ALL and not _NAME.match(name):
            yield (
                (name,),
                (
                    f"{name!r} is not a registry; write its host name, with a port if it has one, or "
                    "'*' for all other registries"
                ),
            )
        for url in registry.mirrors:
            if not re.match(r"^https?://[^/]+", url):
                yield (
                    (name, "mirrors"),
                    f"{url!r} is not a URL; write https://{url.partition('://')[2] or url}",
                )
        if not registry.fallback and not registry.mirrors:
            yield (
                (name, "fallback"),
                "`fallback: false` requires at least one mirror; add one, or remove `fallback`",
            )
        if bool(registry.username) != bool(registry.password):
            yield (name,), "username and password must be set together"
        if registry.ca and "-----BEGIN CERTIFICATE-----" not in registry.ca:
            yield (name, "ca"), "expected certificates in PEM, such as \"{{ lookup('file', 'ca.crt') }}\""
        if name == ALL and (registry.username or registry.ca):
            yield (name,), "credentials and a CA apply to a single registry; give that registry its own entry"


def registry_credentials(registries: Mapping[str, RegistrySettings]) -> list[dict[str, str]]:
    """Return the `containerd_registry_logins` variable: the credentials for each host."""
    return [
        {"host": _HUB.get(name, name), "username": registry.username, "password": registry.password}
        for name, registry in registries.items()
        if registry.username
    ]


def containerd_registries(registries: Mapping[str, RegistrySettings]) -> list[dict[str, Any]]:
    """Return the variable `containerd_registries`: which hosts are asked for the images of each registry."""
    entries = []
    for name, registry in registries.items():
        mirror_hosts = [host for url in registry.mirrors for host in _host_entries(url, registries)]
        if registry.fallback:
            mirror_hosts += _host_entries(
                "" if name == ALL else f"https://{_HUB.get(name, name)}", registries, name
            )
        directory = "_default" if name == ALL else name
        entries.append(
            {"name": directory, "hosts": mirror_hosts[:-1], "server": mirror_hosts[-1], "ca": registry.ca}
        )
    return entries


def api_host(name: str) -> str:
    """Return the host that serves a registry's images."""
    return _HUB.get(name, name)


def pull_hosts(name: str, registries: Mapping[str, RegistrySettings]) -> list[dict[str, Any]]:
    """Return the host entries that containerd tries for a registry, in order."""
    settings = {name: registries.get(ALL, RegistrySettings())} | dict(registries)
    entry = next(entry for entry in containerd_registries(settings) if entry["name"] == name)
    return [*entry["hosts"], entry["server"]]


def _host_entries(
    url: str, registries: Mapping[str, RegistrySettings], name: str = ""
) -> Iterator[dict[str, Any]]:
    """Yield containerd's host entry for a URL, and a plain HTTP one too if the registry is insecure."""
    name = name or urlsplit(url).netloc
    registry = registries.get(name, registries.get(ALL, RegistrySettings()))
    url = url.rstrip("/")
    # If any TLS option is set, containerd 2 tries TLS even on a plain HTTP host.
    defaults = {"ca": "", "skip_verify": False, "override_path": "/v2" in urlsplit(url).path}
    if url.startswith("http://"):
        yield {"url": url, **defaults}
        return
    yield {"url": url, **defaults, "ca": name if registry.ca else "", "skip_verify": registry.insecure}
    if registry.insecure and url:
        yield {"url": f"http://{url.removeprefix('https://')}", **defaults}
