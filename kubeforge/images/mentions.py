"""Finds the container images that manifests name. No I/O.

A container's image is certain. Operators also get images in arguments, environment variables, ConfigMaps and
custom resources, where only the form of a value and its name show that it is one.

Source: kubernetes/pkg/apis/core/v1/defaults.go for the default pull policy.
"""

import re
from collections.abc import Iterator
from typing import Any

import msgspec

from control_plane.api.meta import Object
from kubeforge.config import text_formats
from kubeforge.images import references

_CONTAINER_LISTS = ("containers", "initContainers", "ephemeralContainers")
_SKIPPED_KINDS = ("CustomResourceDefinition", "Secret")
_MAX_REFERENCE_LENGTH = 512
_IMAGE_KEY = re.compile(r"image[-_]?(name|ref|reference)?$|related_image_", re.IGNORECASE)
_REGISTRY = re.compile(r"(localhost|[^/.]+\.[^/]+|[^/:]+:\d+)/")
_VERSION_TAG = re.compile(r"v?\d|latest$")
_WORD_SEPARATOR = re.compile(r"""[\s=,"'{}\[\]]+""")
_INJECTED = "auto"
"""The image of containers that Istio's webhook completes."""


class Mention(msgspec.Struct, frozen=True, kw_only=True):
    """An image that an object names.

    `is_inferred` means that no container or volume has it. Without `is_complete`, `image` is not a usable
    reference, for example because an operator adds the tag. Otherwise it is fully qualified.
    """

    image: str
    is_inferred: bool = False
    is_complete: bool = True
    always_pulls: bool = False


def find(obj: Object) -> list[Mention]:
    """Return the images that an object names, without duplicates."""
    if obj.get("kind") in _SKIPPED_KINDS:
        return []
    return list(dict.fromkeys(_walk("", {key: value for key, value in obj.items() if key != "metadata"})))


def _walk(key: str, value: Any) -> Iterator[Mention]:
    if isinstance(value, str):
        yield from _in_text(key, value)
    elif isinstance(value, list) and key in ("args", "command"):
        yield from _in_text("", " ".join(map(str, value)))
    elif isinstance(value, list):
        for item in value:
            if key in _CONTAINER_LISTS and isinstance(item, dict) and isinstance(item.get("image"), str):
                yield _used(item["image"], item.get("imagePullPolicy"))
                yield from _walk("", {**item, "image": None})
            else:
                yield from _walk(key, item)
    elif isinstance(value, dict) and key == "image" and isinstance(value.get("reference"), str):
        yield _used(value["reference"], value.get("pullPolicy"))
    elif isinstance(value, dict) and _IMAGE_KEY.search(key) and isinstance(value.get("repository"), str):
        name = "/".join(str(part) for part in (value.get("registry"), value["repository"]) if part)
        yield from _in_text("image", f"{name}:{value['tag']}" if value.get("tag") else name)
    elif isinstance(value, dict):
        for child_key, child in value.items():
            # An environment variable's name says what its value is.
            yield from _walk(str(value.get("name", "") if child_key == "value" else child_key), child)


def _used(image: str, policy: Any) -> Mention:
    match = text_formats.IMAGE_REFERENCE.fullmatch(image)
    if match is None or image == _INJECTED:
        return Mention(image=image, is_complete=False)
    is_latest = match["tag"] == "latest" or not (match["tag"] or match["digest"])
    return Mention(
        image=references.fully_qualify_image_name(image),
        always_pulls=policy == "Always" if policy else is_latest,
    )


def _in_text(key: str, text: str) -> Iterator[Mention]:
    """Yield the words that are images. The word before one, such as a flag, is its name."""
    name = key
    for word in _WORD_SEPARATOR.split(text):
        if not word.strip(":"):
            continue
        is_named = _IMAGE_KEY.search(name) is not None
        if "/" in word or (is_named and ":" in word):
            yield from _inferred(word, is_named=is_named)
        name = word.rstrip(":")


def _inferred(word: str, *, is_named: bool) -> Iterator[Mention]:
    match = text_formats.IMAGE_REFERENCE.fullmatch(word) if len(word) <= _MAX_REFERENCE_LENGTH else None
    if match is None:
        return
    tag, digest = match["tag"], match["digest"]
    # Taints and label selectors also have the form domain/name:word.
    looks_like_image = digest or (tag and _REGISTRY.match(word) and _VERSION_TAG.match(tag))
    if looks_like_image or (is_named and tag):
        yield Mention(image=references.fully_qualify_image_name(word), is_inferred=True)
    elif is_named:
        yield Mention(image=word, is_inferred=True, is_complete=False)
