"""Applies the cluster's initial manifests, like ``kubectl apply --server-side``."""

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from control_plane.api import errors, meta, yamltext
from control_plane.client.rest import Client
from control_plane.component_base.flags import UsageError, read_file
from control_plane.dev.simulation import discovery

_SUFFIXES = (".yaml", ".yml", ".json")
_KINDS_APPLIED_FIRST = ("Namespace", "CustomResourceDefinition")
#: Seconds to wait for a CRD from the manifests to be served.
_CRD_TIMEOUT_SECONDS = 10.0


class Manifest(msgspec.Struct, frozen=True):
    """An object to apply. ``place`` names its file and document for error messages."""

    place: str
    object: meta.Object


def load(paths: Sequence[str]) -> list[Manifest]:
    """Loads manifests from files and, recursively, from directories.

    Raises: UsageError.
    """
    manifests = [
        manifest for path in paths for file in _manifest_files(path) for manifest in _read_manifests(file)
    ]
    return sorted(manifests, key=lambda item: item.object["kind"] not in _KINDS_APPLIED_FIRST)


def _manifest_files(path: str) -> Iterator[str]:
    if not Path(path).is_dir():
        yield path
        return
    yield from (str(file) for file in sorted(Path(path).rglob("*")) if file.suffix in _SUFFIXES)


def _read_manifests(path: str) -> Iterator[Manifest]:
    try:
        documents = yamltext.load_all(read_file(path, "apply"))
    except ValueError as error:
        raise UsageError(f"{path} (--apply): {error}") from error
    for number, document in enumerate(documents, 1):
        if not document:
            continue
        source = f"{path}, document {number}" if len(documents) > 1 else path
        if not (isinstance(document, dict) and document.get("kind") and document.get("apiVersion")):
            raise UsageError(f"{source} (--apply): it has no kind or no apiVersion")
        for item in document.get("items") or () if document["kind"] == "List" else (document,):
            if not meta.name_of(item):
                raise UsageError(f"{source} (--apply): it has no metadata.name")
            yield Manifest(source, item)


async def apply(client: Client, manifests: Sequence[Manifest]) -> None:
    """Applies the manifests in order.

    Raises: UsageError with the manifest's location and the server's message.
    """
    for manifest in manifests:
        obj = manifest.object
        api_version, kind = str(obj["apiVersion"]), str(obj["kind"])
        try:
            async with asyncio.timeout(_CRD_TIMEOUT_SECONDS):
                resource = await discovery.wait_for_resource(client, api_version, kind)
            namespace = (meta.namespace_of(obj) or "default") if resource.namespaced else ""
            await client.patch(
                resource,
                meta.name_of(obj),
                obj,
                namespace,
                patch_type="application/apply-patch+yaml",
                field_manager="kubectl",
                force=True,
            )
        except TimeoutError:
            raise UsageError(f"{manifest.place}: {api_version} has no kind {kind}") from None
        except errors.StatusError as error:
            raise UsageError(f"{manifest.place}: {error}") from error
