"""Reads Helm releases directly from their Secrets, which is faster than running Helm.

Source: helm.sh/helm pkg/storage/driver (secrets.go, util.go): Secrets `sh.helm.release.v1.<name>.v<revision>`
with the release as JSON, compressed, in base64.
"""

import base64
import functools
import gzip
from collections.abc import Callable, Sequence

import msgspec

from control_plane.api import yamltext
from control_plane.api.meta import Object, key_of, labels_of, name_of, namespace_of
from control_plane.api.resources import SECRETS
from control_plane.client import rest
from kubeforge import helm_records
from kubeforge.dev.check import list_items

_MAX_MALFORMED = 10
"""How many malformed records of one release are read, because each may take seconds."""
_MAX_KEPT_CHARACTERS = 4 << 20
_last_parsed: dict[tuple[str, str], tuple[str, list[Object]]] = {}
"""A manifest of each add-on's release with its objects. Several checks of a run read the same revision."""


class Release(msgspec.Struct, frozen=True, dict=True):
    """One revision; `status` is `deployed`, `failed`, `pending-upgrade` and so on."""

    revision: int
    status: str
    secret: Object

    @property
    def record(self) -> helm_records.Record:
        """Raises: helm_records.Malformed."""
        return helm_records.decode(_unpack(self.secret))

    @functools.cached_property
    def manifests(self) -> list[Object]:
        """The objects that the chart was rendered to, without hooks. Do not change them.

        Raises: helm_records.Malformed.
        """
        record = self.record
        text, objects = _last_parsed.get((record.namespace, record.name), ("", []))
        if text != record.manifest:
            objects = helm_records.parse_objects(record.manifest)
            if len(record.manifest) <= _MAX_KEPT_CHARACTERS:
                _last_parsed[record.namespace, record.name] = record.manifest, objects
        return [obj for obj in objects if obj["metadata"].get("name")]

    @property
    def is_pending(self) -> bool:
        return self.status.startswith("pending-") or self.status == "uninstalling"


def parse(text: str) -> list[Object]:
    """Parse the objects that Helm has rendered, with lists expanded. Raises: ValueError.

    What has no type or name cannot be looked up, and is left to Helm.
    """
    return [
        obj
        for document in yamltext.load_all(text.encode())
        for _, obj in list_items.flatten(document)
        if isinstance(obj, dict)
        and obj.get("apiVersion")
        and obj.get("kind")
        and isinstance(obj.get("metadata"), dict)
        and obj["metadata"].get("name")
    ]


def read(secret: Object) -> Release:
    """Return the revision in a Secret. Raises: helm_records.Malformed.

    Helm finds a record by its labels, but then believes its content, even about the namespace to install in.
    """
    labels, record = labels_of(secret), helm_records.decode(_unpack(secret))
    if (record.name, record.namespace, str(record.version), name_of(secret)) != (
        labels.get("name"),
        namespace_of(secret),
        labels.get("version"),
        f"sh.helm.release.v1.{record.name}.v{record.version}",
    ):
        raise helm_records.Malformed("its name, namespace or version is not that of its Secret")
    return Release(record.version, labels.get("status", "unknown"), secret)


async def list_revisions(
    api: rest.Client, name: str, namespace: str, warn: Callable[[str], None] = lambda message: None
) -> list[Release]:
    """Return the newest readable revision, and the last deployed one if that is older.

    Malformed records are skipped with a warning. Superseded ones are not fetched, as each can be a megabyte.
    """
    selector = f"owner=helm,name={name},status!=superseded"
    secrets = (await api.list(SECRETS, namespace, label_selector=selector)).items
    releases: list[Release] = []
    failures = 0
    for secret in sorted(secrets, key=_version_label, reverse=True):
        if releases and labels_of(secret).get("status") != "deployed":
            continue
        try:
            release = read(secret)
            _ = release.manifests  # Callers can rely on them.
        except helm_records.Malformed as error:
            warn(f"Secret {key_of(secret)} is ignored, because {error}")
            if (failures := failures + 1) >= _MAX_MALFORMED:
                break
            continue
        releases.append(release)
        if release.status == "deployed":
            break
    return releases


async def has_records(api: rest.Client, name: str, namespace: str) -> bool:
    """Return whether a release has any record that is not superseded, readable or not."""
    selector = f"owner=helm,name={name},status!=superseded"
    secrets = (await api.list(SECRETS, namespace, label_selector=selector)).items
    return any((secret.get("data") or {}).get("release") for secret in secrets)


def _version_label(secret: Object) -> int:
    version = labels_of(secret).get("version", "")
    return int(version) if version.isdecimal() else 0


def deployed_revision(revisions: Sequence[Release]) -> Release | None:
    """Return the newest revision if its status is `deployed`."""
    return revisions[0] if revisions and revisions[0].status == "deployed" else None


async def mark_failed(api: rest.Client, release: Release) -> None:
    """Mark an abandoned pending revision as failed, because it would block Helm forever."""
    content = msgspec.json.decode(_unpack(release.secret), type=dict[str, msgspec.Raw])
    try:
        info = msgspec.json.decode(content.get("info", b"{}"), type=dict[str, msgspec.Raw])
    except msgspec.ValidationError:
        info = {}
    failure = {"status": "failed", "description": "interrupted"}
    content["info"] = msgspec.Raw(msgspec.json.encode({**info, **failure}))
    await _write(api, release, content, "failed")


async def replace_manifests(api: rest.Client, release: Release, manifests: Sequence[Object]) -> None:
    """Change which objects a revision lists."""
    content = msgspec.json.decode(_unpack(release.secret), type=dict[str, msgspec.Raw])
    # The items of a list are already among the objects.
    documents = (msgspec.json.encode(obj).decode() for obj in manifests if "items" not in obj)
    content["manifest"] = msgspec.Raw(msgspec.json.encode("".join(f"---\n{text}\n" for text in documents)))
    await _write(api, release, content, release.status)


async def _write(api: rest.Client, release: Release, content: dict[str, msgspec.Raw], status: str) -> None:
    packed_release = base64.b64encode(gzip.compress(msgspec.json.encode(content)))
    metadata = release.secret["metadata"]
    secret = {
        **release.secret,
        "metadata": {**metadata, "labels": {**metadata["labels"], "status": status}},
        "data": {"release": base64.b64encode(packed_release).decode()},
    }
    await api.update(SECRETS, secret)


def _unpack(secret: Object) -> bytes:
    return helm_records.unpack(base64.b64decode((secret.get("data") or {}).get("release") or ""))
