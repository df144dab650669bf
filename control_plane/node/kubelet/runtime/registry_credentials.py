"""Finds registry credentials for an image in pull secrets and Docker configuration files.

A credential's ``place`` is a host with an optional port and path prefix. ``*`` matches within one DNS label.
The most specific match is tried first.

Source: kubernetes pkg/credentialprovider (keyring.go, config.go), secrets/secrets.go.
"""

import base64
import hashlib
import json
import logging
import os
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from control_plane.api import go_base64, meta, v1
from control_plane.lib import go_json
from control_plane.node.kubelet import offloading

log = logging.getLogger(__name__)

_HUB: Final = "docker.io"
#: Other hostnames under which Docker Hub credentials are stored. Docker writes the first.
_HUB_ALIASES: Final = ("index.docker.io", "registry-1.docker.io")
_API_VERSION_PATH: Final = re.compile(r"^/v[12](?=/|$)")
_ENTRY_FIELDS: Final = ("username", "password", "email", "auth")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_ESCAPES: Final = {ord(char): f"\\u{ord(char):04x}" for char in "<>&\u2028\u2029"}


class Origin(msgspec.Struct, frozen=True):
    """The Secret or ServiceAccount that credentials come from."""

    kind: str
    uid: str
    namespace: str
    name: str


class RegistryCredentials(msgspec.Struct, frozen=True, kw_only=True):
    """Credentials for a registry. ``origin`` is None if all pods on the node may use them."""

    place: str
    username: str = ""
    password: str = ""
    email: str = ""
    origin: Origin | None = None

    @property
    def credential_hash(self) -> str:
        """The credential hash in upstream's pull records: the SHA-256 of Go's JSON encoding."""
        fields = {"username": self.username, "password": self.password, "email": self.email}
        non_empty = {name: value for name, value in fields.items() if value}
        text = json.dumps(non_empty, ensure_ascii=False, separators=(",", ":")).translate(_ESCAPES)
        return hashlib.sha256(text.encode("utf-8", "replace")).hexdigest()


def untagged_name(image: str) -> str:
    """An image's name as it is written, without tag and digest."""
    directory, slash, last_segment = image.partition("@")[0].rpartition("/")
    return directory + slash + last_segment.partition(":")[0]


def image_repository(image: str) -> str:
    """An image's full name without tag and digest: ``busybox:1`` is ``docker.io/library/busybox``."""
    name = untagged_name(image)
    host, slash, path = name.partition("/")
    if not slash or not (re.search("[.:]", host) or host == "localhost" or host != host.lower()):
        host, path = _HUB, name
    if host == _HUB_ALIASES[0]:
        host = _HUB
    return f"{host}/library/{path}" if host == _HUB and "/" not in path else f"{host}/{path}"


def qualified_image_name(image: str) -> str:
    """Returns an image's fully qualified name with its digest or tag, as runtimes list it."""
    name, separator, digest = image.partition("@")
    tag = name.rpartition("/")[2].partition(":")[2] or "latest"
    return f"{image_repository(image)}@{digest}" if separator else f"{image_repository(image)}:{tag}"


# ---- reading
def read(entries: Mapping[str, Any], origin: Origin | None = None) -> list[RegistryCredentials]:
    """Parses the ``auths`` section of a Docker configuration.

    Raises: ValueError.
    """
    result = []
    for server, entry in entries.items():
        registry = server.rpartition("@")[2]  # A URL may have a password, which must not be logged.
        if not isinstance(entry, dict | None):
            raise ValueError(f"the entry for {registry} is not an object")
        fields = go_json.fold_keys(entry or {}, _ENTRY_FIELDS)
        if not all(isinstance(value, str) for value in fields.values()):
            raise ValueError(f"the entry for {registry} has a value that is not a string")
        username, password, email, auth = (
            _SURROGATE.sub("\ufffd", fields.get(name, "")) for name in _ENTRY_FIELDS
        )
        pattern = _normalize_registry(server)
        if pattern is None:
            log.warning("ignoring the credentials for the invalid registry %r", registry)
            continue
        if auth:
            username, password = _decode_auth_field(auth)
        result.append(
            RegistryCredentials(
                place=pattern, username=username, password=password, email=email, origin=origin
            )
        )
    return result


def _normalize_registry(registry: str) -> str | None:
    try:
        url = urlsplit(registry if registry.startswith(("https://", "http://")) else f"https://{registry}")
    except ValueError:
        return None
    path = _API_VERSION_PATH.sub("", url.path)
    return url.netloc.rpartition("@")[2] + (path if path != "/" else "")


def _decode_auth_field(auth: str) -> tuple[str, str]:
    """Decodes an ``auth`` field into username and password.

    Raises: ValueError.
    """
    decoded_text = go_base64.decode_unpadded(auth.strip().rstrip("=\r\n")).decode("utf-8", "replace")
    username, colon, password = decoded_text.partition(":")
    if not colon:
        raise ValueError("unable to parse auth field")
    return username, password


def credentials_from_secrets(secrets: Iterable[meta.Object]) -> list[RegistryCredentials]:
    """Reads dockerconfigjson and dockercfg Secrets, skipping unreadable ones."""
    result: list[RegistryCredentials] = []
    for secret in secrets:
        data = secret.get("data") or {}
        name, namespace = meta.name_of(secret), meta.namespace_of(secret)
        origin = Origin("Secret", meta.uid_of(secret), namespace, name)
        keys = (".dockerconfigjson", ".dockercfg")
        for key in reversed(keys) if secret.get("type") == "kubernetes.io/dockercfg" else keys:
            if data.get(key):
                try:
                    result += _parse_docker_config(
                        base64.b64decode(data[key]), key == ".dockerconfigjson", origin
                    )
                except ValueError as error:
                    log.warning("pull secret %s/%s cannot be read: %s", namespace, name, error)
                break
    return result


def _parse_docker_config(
    content: bytes, has_auths_key: bool, origin: Origin | None = None
) -> list[RegistryCredentials]:
    try:
        entries = json.loads(content.decode("utf-8-sig", "replace"))
    except RecursionError as error:
        raise ValueError("the document is nested too deeply") from error
    if has_auths_key and isinstance(entries, dict):
        entries = go_json.fold_keys(entries, ("auths",)).get("auths", {})
    if not isinstance(entries, dict):
        raise ValueError("expected an object")
    return read(entries, origin)


def node_credentials(root: str) -> list[RegistryCredentials]:
    """Reads the node-wide credentials. ``root`` is the kubelet's root directory.

    Nothing is cached, so a changed file applies to the next pull.
    """
    home_dir = os.path.expanduser("~")
    locations = [
        (directory, "config.json") for directory in (root, "", os.path.join(home_dir, ".docker"), "/.docker")
    ]
    locations += [(directory, ".dockercfg") for directory in (root, "", home_dir, "/")]
    for directory, name in locations:
        path = os.path.join(directory, name)
        try:
            with open(path, "rb") as stream:
                return _parse_docker_config(stream.read(), name == "config.json")
        except FileNotFoundError:
            continue
        except (OSError, ValueError) as error:
            log.warning("cannot read the credentials in %s: %s", path, error)
    return []


# ---- finding
def pattern_matches_image(registry_pattern: str, name: str) -> bool:
    """Whether a registry or image pattern matches a fully qualified image name."""
    host, slash, path = registry_pattern.partition("/")
    image_host, _, image_path = name.partition("/")
    pattern, _, port = host.partition(":") if not host.startswith("[") else (host, "", "")
    image_domain, _, image_port = (
        image_host.partition(":") if not image_host.startswith("[") else (image_host, "", "")
    )
    if port != image_port or not f"/{image_path}".startswith(slash + path):
        return False
    globs, labels = pattern.split("."), image_domain.split(".")
    return len(globs) == len(labels) and all(map(_matches_glob, globs, labels))


def _matches_glob(glob: str, host_label: str) -> bool:
    """Whether a DNS label matches a glob with `*`. A regular expression would backtrack on many stars."""
    first_part, *parts = glob.split("*")
    if not parts:
        return glob == host_label
    position = len(first_part)
    for literal in parts[:-1]:
        position = host_label.find(literal, position)
        if position < 0:
            return False
        position += len(literal)
    return host_label.startswith(first_part) and host_label.endswith(parts[-1], position)


def matching_credentials(candidates: Iterable[RegistryCredentials], name: str) -> list[RegistryCredentials]:
    """Returns the credentials that match an image, in the order to try them."""
    sorted_credentials = sorted(candidates, key=lambda credential: credential.place, reverse=True)
    matches = [
        credential for credential in sorted_credentials if pattern_matches_image(credential.place, name)
    ]
    if matches or not name.startswith(f"{_HUB}/"):
        return matches
    return [
        credential for alias in _HUB_ALIASES for credential in sorted_credentials if credential.place == alias
    ]


class Keyring:
    """Combines pull secrets, node-wide credentials (``node``) and credential providers (``provided``)."""

    def __init__(
        self,
        node: Callable[[], Sequence[RegistryCredentials]],
        provided: Callable[[v1.Pod, str], Awaitable[Sequence[RegistryCredentials]]],
    ) -> None:
        self._node_credentials = node
        self._provider_credentials = provided

    async def lookup_credentials(
        self, pod: v1.Pod, image: str, secrets: Iterable[meta.Object]
    ) -> Sequence[RegistryCredentials]:
        """Returns a pod's credentials for an image, in the order to try them."""
        name = image_repository(image)
        matches: list[RegistryCredentials] = []
        if pull_secrets := tuple(secrets):
            matches = await offloading.run_in_thread(
                lambda: matching_credentials(credentials_from_secrets(pull_secrets), name)
            )
        matches += matching_credentials(self._node_credentials(), name)
        return matches + matching_credentials(await self._provider_credentials(pod, name), name)
