"""The options with which `init` and `adopt` select upstream's binaries."""

import json
import os
import re
from pathlib import Path
from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.config import software, upstream
from kubeforge.paths import expand_home

PathOption = Annotated[
    Path | None,
    typer.Option(
        "--upstream-path",
        metavar="DIR",
        help="The directory with upstream's binaries. Without it, they are downloaded.",
        show_default=False,
    ),
]
CHECKSUM_HINT = (
    "To download upstream's binaries, add the SHA-512 of Kubernetes' server archive from its changelog to "
    "software.checksums; see docs/upstream.md."
)


def path_setting(directory: Path | None, inventory_file: Path) -> str:
    """Return `upstream.path` for a directory on the command line. A relative one stays relative.

    Raises: errors.UsageError if there is no such directory.
    """
    if directory is None:
        return ""
    directory = expand_home(directory)
    if not directory.is_dir():
        raise errors.UsageError(f"--upstream-path: {directory} is not a directory")
    if directory.is_absolute():
        return str(directory)
    return os.path.relpath(directory.resolve(), inventory_file.parent.resolve())


def settings_for(version: str, directory: Path | None, inventory_file: Path) -> upstream.UpstreamSettings:
    """Return the setting for the options of `init`.

    Raises: errors.UsageError.
    """
    if not version:
        if directory:
            raise errors.UsageError("--upstream-path needs --upstream VERSION")
        return upstream.UpstreamSettings()
    if (
        not re.fullmatch(r"v?1\.[0-9]+\.[0-9]+", version)
        or software.parse_version(version) < upstream.OLDEST_VERSION
    ):
        raise errors.UsageError(
            f"--upstream needs a full Kubernetes version such as 1.34.3, and 1.{upstream.OLDEST_VERSION[1]} "
            "or newer"
        )
    return upstream.UpstreamSettings(
        version=version.removeprefix("v"), path=path_setting(directory, inventory_file), components=("all",)
    )


def add_to_template(text: str, settings: upstream.UpstreamSettings) -> str:
    """Return one of the inventories of `init` with the setting, and with etcd, which upstream needs."""
    if not settings.version:
        return text
    text = re.sub(
        r".*\n *metal_load_balancer: \{node_addresses: true\}\n\n", "", text
    )  # It needs our kube-proxy.
    lines = [
        "# Run upstream's binaries instead of KubeForge's components; see docs/upstream.md.",
        "upstream:",
        f"  version: {settings.version}",
        *([f"  path: {json.dumps(settings.path, ensure_ascii=False)}"] if settings.path else []),
        "  components: [all]",
    ]
    block = "".join(f"      {line}\n" for line in lines)
    text = re.sub(r"(?m)^(?:      #.*\n)*      datastore: sqlite.*$", "      datastore: etcd", text)
    return re.sub(r"(?m)^      name: .*\n", lambda match: f"{match[0]}\n{block}", text, count=1)
