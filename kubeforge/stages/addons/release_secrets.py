"""Reads Helm releases directly from their Secrets, which is faster than running Helm.

Source: helm.sh/helm pkg/storage/driver (secrets.go, util.go): Secrets `sh.helm.release.v1.<name>.v<revision>`
with the release as JSON, compressed, in base64.
"""

from __future__ import annotations

import base64
import gzip
from collections.abc import Sequence

import msgspec

from control_plane.api import yamltext
from control_plane.api.meta import Object
from control_plane.api.resources import SECRETS
from control_plane.client import rest
from kubeforge.dev.check import list_items


class Release(msgspec.Struct, frozen=True):
    """One revision; `status` is `deployed`, `failed`, `pending-upgrade` and so on."""

    revision: int
    status: str
    secret: Object

    @property
    def manifests(self) -> list[Object]:
        """The objects that the chart was rendered to, without hooks."""
        return parse(str(_decode_release(self.secret).get("manifest") or ""))

    @property
    def is_pending(self) -> bool:
        return self.status.startswith("pending-") or self.status == "uninstalling"


def parse(text: str) -> list[Object]:
    """Parse the objects in a multi-document YAML text, with lists expanded. Raises: ValueError.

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


async def list_revisions(api: rest.Client, name: str, namespace: str) -> list[Release]:
    """Return the revisions, newest first. Superseded ones are skipped, as each can be a megabyte."""
    selector = f"owner=helm,name={name},status!=superseded"
    secrets = (await api.list(SECRETS, namespace, label_selector=selector)).items
    releases = [
        Release(
            int(secret["metadata"]["labels"]["version"]), str(secret["metadata"]["labels"]["status"]), secret
        )
        for secret in secrets
    ]
    return sorted(releases, key=lambda release: -release.revision)


def deployed_revision(revisions: Sequence[Release]) -> Release | None:
    """Return the newest revision if its status is `deployed`."""
    return revisions[0] if revisions and revisions[0].status == "deployed" else None


async def mark_failed(api: rest.Client, release: Release) -> None:
    """Mark an abandoned pending revision as failed, because it would block Helm forever."""
    content = _decode_release(release.secret)
    content["info"] = {**content["info"], "status": "failed", "description": "interrupted"}
    packed_release = base64.b64encode(gzip.compress(msgspec.json.encode(content)))
    metadata = release.secret["metadata"]
    secret = {
        **release.secret,
        "metadata": {**metadata, "labels": {**metadata["labels"], "status": "failed"}},
        "data": {"release": base64.b64encode(packed_release).decode()},
    }
    await api.update(SECRETS, secret)


def _decode_release(secret: Object) -> Object:
    packed_data = base64.b64decode(base64.b64decode(secret["data"]["release"]))
    content: Object = msgspec.json.decode(
        gzip.decompress(packed_data) if packed_data[:2] == b"\x1f\x8b" else packed_data
    )
    return content
