"""Write all files and directories of a role. `modules/files.py` documents the options."""

import base64
import hashlib
import os
from pathlib import Path
from typing import Any, ClassVar

from ansible.errors import AnsibleActionFail, AnsibleError
from ansible.template import trust_as_template
from ansible_collections.kubeforge.machine.plugins.plugin_utils.rollouts import RolloutAction
from ansible_collections.kubeforge.machine.plugins.remote.files import affected_units

COLLECTION = Path(__file__).parents[2]
KEYS = {"template", "copy", "names", "content", "dest", "mode", "owner", "group", "secret", "shared", "vars"}
SOURCES = ("template", "copy", "content")


def expand_file_names(entry: dict[str, Any]) -> list[dict[str, Any]]:
    """Expand an entry with `names` into one entry for each file."""
    if "names" not in entry:
        return [entry]
    common_fields = {key: value for key, value in entry.items() if key != "names"}
    return [
        common_fields | {"copy": f"{entry.get('copy')}/{name}", "dest": f"{entry.get('dest')}/{name}"}
        for name in entry["names"]
    ]


class ActionModule(RolloutAction):
    """Renders templates locally, sends the files, and builds Ansible's diff from the result."""

    programs = ("files",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "files": {"type": "list", "elements": "dict", "default": []},
        "directories": {"type": "list", "elements": "dict", "default": []},
        "absent": {"type": "list", "elements": "str", "default": []},
        "tidy": {"type": "list", "elements": "str", "default": []},
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        self._source_digests: dict[str, str] = {}
        entries = [single_entry for entry in arguments["files"] for single_entry in expand_file_names(entry)]
        files = [self._resolve_entry(entry, variables) for entry in entries]
        result = self.remote(arguments | {"files": files, "owner": self._owner(variables)}, variables)
        old_contents = result.pop("before", {})
        return result | {"diff": self._build_diff(files, old_contents, result)}

    def unit_to_hold(self, params: dict[str, Any]) -> str:
        return next(iter(affected_units(params)), "")

    def _owner(self, variables: dict[str, Any]) -> list[str]:
        """Return the role and task for the machine's record, which only a playbook that prunes keeps."""
        if not self._task._role or not variables.get("kubeforge_keeps_records"):
            return []
        return [self._task._role.get_name(), self._task.name]

    def _resolve_entry(self, entry: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        unknown_keys = set(entry) - KEYS
        sources = [key for key in SOURCES if key in entry]
        if unknown_keys or len(sources) != 1 or "dest" not in entry:
            raise AnsibleActionFail(
                f"a file needs dest and one of {', '.join(SOURCES)} (keys: {sorted(KEYS)}); "
                f"found {sorted(entry)}"
            )
        source_key = sources[0]
        if source_key == "content":
            content = str(entry["content"]).encode()
        elif source_key == "copy":
            content = self._read_source_file(self._find_source_file("files", entry["copy"]))
        else:
            content = self._render_template(entry, variables)
        return {
            "dest": entry["dest"],
            "mode": str(entry.get("mode", "0644")),
            "owner": entry.get("owner", "root"),
            "group": entry.get("group", "root"),
            "secret": bool(entry.get("secret", False)),
            "shared": bool(entry.get("shared", False)),
            "content": base64.b64encode(content).decode(),
        }

    def _find_source_file(self, directory: str, name: str) -> str:
        try:
            return str(self._find_needle(directory, name))
        except AnsibleError as error:
            if (COLLECTION / directory / name).is_file():
                return str(COLLECTION / directory / name)
            raise AnsibleActionFail(str(error)) from error

    def _read_source_file(self, path: str) -> bytes:
        with open(path, "rb") as file:
            content = file.read()
        self._source_digests[path] = hashlib.sha256(content).hexdigest()
        return content

    def build_call_record(self, params: dict[str, Any]) -> dict[str, Any]:
        """Replace the files' content, which may be secret, with its digest."""
        files = [
            file | {"content": "", "sha256": hashlib.sha256(base64.b64decode(file["content"])).hexdigest()}
            for file in params["files"]
        ]
        return {"params": params | {"files": files}, "sources": self._source_digests}

    def _render_template(self, entry: dict[str, Any], variables: dict[str, Any]) -> bytes:
        source = self._find_source_file("templates", entry["template"])
        search_path = [os.path.dirname(source), *variables.get("ansible_search_path", [])]
        templar = self._templar.copy_with_new_env(
            searchpath=[
                directory for path in search_path for directory in (os.path.join(path, "templates"), path)
            ],
            available_variables=variables | (entry.get("vars") or {}),
        )
        text = trust_as_template(self._loader.get_text_file_contents(source))
        rendered_text = templar.template(
            text, escape_backslashes=False, overrides={"trim_blocks": True, "lstrip_blocks": True}
        )
        return str(rendered_text or "").encode()

    def _build_diff(
        self, files: list[dict[str, Any]], old_contents: dict[str, str], result: dict[str, Any]
    ) -> list[dict[str, str]]:
        """Return Ansible's diff entries; a secret file's content never gets into one."""
        if not self._task.diff:
            return []
        diffs = []
        for file in files:
            dest = file["dest"]
            if dest not in result.get("written", []):
                continue
            if file["secret"]:
                diffs.append(
                    {
                        "before_header": dest,
                        "after_header": dest,
                        "prepared": f"{dest}: content differs (not shown)\n",
                    }
                )
                continue
            new_text = base64.b64decode(file["content"]).decode(errors="replace")
            diffs.append(
                {
                    "before_header": dest,
                    "after_header": dest,
                    "before": old_contents.get(dest, ""),
                    "after": new_text,
                }
            )
        attribute_text = "".join(f"{line}\n" for line in result.get("attributes", []))
        if attribute_text:
            diffs.append({"prepared": attribute_text})
        return diffs
