"""Normalizes image references to the fully qualified form that containerd and the kubelet use.

Source: distribution/reference, normalize.go; containerd's `ParseDockerRef` for names with tag and digest.
"""

import re

from kubeforge.config import text_formats


def fully_qualify_image_name(name: str) -> str:
    """Expand `nginx` to `docker.io/library/nginx:latest`. A digest takes precedence over a tag.

    Raises: ValueError for an invalid reference.
    """
    match = text_formats.IMAGE_REFERENCE.fullmatch(name)
    if match is None:
        raise ValueError(f"{name!r} is not a valid image name")
    tag, digest = match["tag"], match["digest"]
    path = name.removesuffix(f"@{digest}").removesuffix(f":{tag}")
    host, slash, image_path = path.partition("/")
    if not slash or not (re.search(r"[.:A-Z]", host) or host == "localhost"):
        host, image_path = "docker.io", path
    if host in ("docker.io", "index.docker.io"):
        host, image_path = "docker.io", image_path if "/" in image_path else f"library/{image_path}"
    return f"{host}/{image_path}@{digest}" if digest else f"{host}/{image_path}:{tag or 'latest'}"


def qualify_image_name_if_valid(name: str) -> str:
    """Expand a name like `fully_qualify_image_name`, but leave an invalid one unchanged.

    Pods and containerd can hold invalid names.
    """
    return fully_qualify_image_name(name) if text_formats.IMAGE_REFERENCE.fullmatch(name) else name


def with_digest(name: str, digest: str) -> str:
    """Return a fully qualified name with the digest instead of its tag."""
    path, has_digest, _ = name.partition("@")
    return f"{path if has_digest else path.rpartition(':')[0]}@{digest}"
