"""Import container images into containerd. `modules/images.py` documents the options."""

import json
import os
import tarfile
from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


def archive_digests(path: str) -> list[str]:
    """Return the digests in an OCI archive's index."""
    with tarfile.open(path) as archive:
        member = archive.extractfile("index.json")
        index = json.load(member) if member else {}
    return [manifest["digest"] for manifest in index.get("manifests", [])]


class ActionModule(RemoteAction):
    """Asks what is missing, then sends and imports it."""

    programs = ("images",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "images": {
            "type": "list",
            "elements": "dict",
            "required": True,
            "options": {"name": {"type": "str", "required": True}, "tar": {"type": "path", "required": True}},
        },
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        archives = {image["name"]: image["tar"] for image in arguments["images"]}
        desired_images: list[dict[str, Any]] = [
            {"name": name, "digests": archive_digests(path)} for name, path in archives.items()
        ]
        result = self.remote({"images": desired_images}, variables)
        missing_images = result.get("imported", [])
        if not missing_images or self._task.check_mode:
            return result
        directory = self._make_tmp_path()
        try:
            for image in desired_images:
                if image["name"] in missing_images:
                    image["tar"] = self._connection._shell.join_path(
                        directory, os.path.basename(archives[image["name"]])
                    )
                    self._transfer_file(archives[image["name"]], image["tar"])
            return self.remote({"images": desired_images}, variables)
        finally:
            self._remove_tmp_path(directory)
