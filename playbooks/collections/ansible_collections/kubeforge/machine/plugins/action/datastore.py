"""Back up or replace the cluster's datastore. `modules/datastore.py` documents the options."""

import os
from pathlib import Path
from typing import Any, ClassVar

from ansible.errors import AnsibleActionFail
from ansible_collections.kubeforge.machine.plugins.plugin_utils import downloads
from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Runs a datastore operation, transferring its file through a temporary directory."""

    programs = ("etcdctl", "bolt", "snapshot", "datastore")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "operation": {
            "type": "str",
            "choices": ["save", "inspect", "prepare", "renumber", "switch", "change", "abandon"],
            "required": True,
        },
        "store": {"type": "str", "choices": ["etcd", "sqlite"], "required": True},
        "data": {"type": "str", "required": True},
        "owner": {"type": "str", "required": True},
        "file": {"type": "path", "default": ""},
        "changes": {"type": "path", "default": ""},
        "revision": {"type": "int", "default": 0},
        "edit": {"type": "bool", "default": False},
        "member": {"type": "list", "elements": "str", "default": []},
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        if self._task.check_mode or arguments["operation"] in ("inspect", "switch", "abandon"):
            return self.remote(arguments, variables)
        directory, file = self._make_tmp_path(), Path(arguments["file"])
        remote_path = self._connection._shell.join_path(directory, "datastore")
        try:
            if arguments["operation"] == "prepare":
                self._transfer_file(str(file), remote_path)
            changes = self._connection._shell.join_path(directory, "changes") if arguments["changes"] else ""
            if changes:
                self._transfer_file(arguments["changes"], changes)
            result = self.remote(arguments | {"file": remote_path, "changes": changes}, variables)
            if arguments["operation"] == "save" and not result.get("failed"):
                self._download_file(remote_path, file, result)
            return result
        finally:
            self._remove_tmp_path(directory)

    def _download_file(self, remote_path: str, file: Path, saved_file: dict[str, Any]) -> None:
        """Download the file. It gets its name once its checksum matches, and only its owner can read it."""
        partial_path = file.with_name(f".{file.name}.partial")
        os.close(os.open(partial_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600))
        try:
            self._connection.fetch_file(remote_path, str(partial_path))
            if not downloads.trim_to_checksummed_content(
                partial_path, bytes.fromhex(saved_file["head"]), saved_file["size"], saved_file["sha256"]
            ):
                raise AnsibleActionFail("the datastore's file was damaged during the download")
            partial_path.replace(file)
        finally:
            partial_path.unlink(missing_ok=True)
