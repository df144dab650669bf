"""Imports missing container images into containerd."""

from __future__ import annotations

import subprocess
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

CTR = ("ctr", "--namespace=k8s.io", "images")


def image_digests_by_name() -> dict[str, str]:
    """Return the digest of each image containerd has, by name; nothing where containerd is not there yet."""
    try:
        process = subprocess.run([*CTR, "list"], capture_output=True, text=True, check=False, timeout=60)
    except FileNotFoundError:
        return {}
    rows = (line.split() for line in process.stdout.splitlines()[1:])
    return {row[0]: row[2] for row in rows if len(row) > 2}


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Import the images that containerd lacks and that were sent along."""
    existing_images = image_digests_by_name()
    imported_images = []
    for image in params["images"]:
        name, path = image["name"], image.get("tar")
        if existing_images.get(name) in image["digests"]:
            continue
        imported_images.append(name)
        if check or not path:
            continue
        process = subprocess.run(
            [*CTR, "import", path], capture_output=True, text=True, check=False, timeout=300
        )
        if process.returncode:
            raise Failure(f"{name}: {process.stderr.strip()[-400:]}")
        # containerd flushes its records but not the unpacked files, which a power cut would leave empty.
        subprocess.run(["sync", "--file-system", "/var/lib/containerd/"], capture_output=True, check=False)
        if name not in image_digests_by_name():
            raise Failure(
                f"{path} contains no image named {name}; it contains: {process.stdout.strip()[-400:]}"
            )
    diff = (
        {"prepared": "".join(f"image {name}: imported\n" for name in imported_images)}
        if imported_images
        else {}
    )
    return {"changed": bool(imported_images), "imported": imported_images, "diff": diff}
