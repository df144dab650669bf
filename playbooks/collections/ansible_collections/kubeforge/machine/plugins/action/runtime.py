"""Install the Python services from a bundle. `modules/runtime.py` documents the options.

On the machine, `packages/python-HASH` holds Python, `packages/HASH` the dependencies, and `services/HASH` the
services. `venv` is a symlink to the services in use. The previous tree stays until the next switch, because a
service may still run from it. The tree of a release that is saved for a rollback stays longer.
"""

import json
from pathlib import Path
from typing import Any, ClassVar

from ansible.errors import AnsibleActionFail
from ansible_collections.kubeforge.machine.plugins.plugin_utils import archives, threads
from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Asks the machine which archives it lacks, then builds and sends them."""

    programs = ("systemd", "managed_files", "releases", "atomic_write", "runtime")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "bundle": {"type": "path", "required": True},
        "root": {"type": "path", "required": True},
        "omitted": {"type": "list", "elements": "str", "default": []},
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        bundle, root = Path(arguments["bundle"]), arguments["root"]
        manifest = json.loads((bundle / "manifest.json").read_text())
        python, checksums = manifest["target"]["python"], manifest["files"]
        parts = archives.split_bundle_into_parts(
            bundle, checksums, python, root, arguments.get("omitted", ())
        )
        params = {"root": root, "python": python} | {name: part.digest for name, part in parts.items()}
        interpreter = manifest["target"]["interpreter"]
        # The services' directory links to its interpreter, so it needs another name for each.
        params |= {"interpreter": interpreter, "services": f"{params['services']}-{interpreter[:12]}"}
        result = self.remote(params, variables)
        if not result.get("changed") or self._task.check_mode:
            return result
        directory = self._make_tmp_path()
        try:
            for name in result["lacks"]:
                archive = bundle / "python.tar.gz"
                if name in parts:
                    with threads.allow_other_threads():
                        archive = archives.get_or_build_archive(
                            parts[name], checksums, python, f"{root}/venv", own=name == "services"
                        )
                params[f"{name}_archive"] = self._connection._shell.join_path(directory, archive.name)
                self._transfer_file(str(archive), params[f"{name}_archive"])
            return self.remote(params, variables)
        except archives.ChecksumError as error:
            raise AnsibleActionFail(str(error)) from error
        finally:
            self._remove_tmp_path(directory)
