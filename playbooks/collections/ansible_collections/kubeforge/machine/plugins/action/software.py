"""Install third-party executables. `modules/software.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Asks which packages are missing, and sends only those."""

    programs = ("software",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "packages": {"type": "list", "elements": "dict", "required": True},
        "service": {"type": "str", "default": ""},
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        result = self.remote(arguments | {"uploads": {}}, variables)
        if not result.get("installed") or self._task.check_mode:
            return result
        directory, uploads = self._make_tmp_path(), {}
        try:
            for number, package in enumerate(arguments["packages"]):
                if package["directory"] in result["installed"]:
                    uploads[package["directory"]] = f"{directory}/{number}.tar.gz"
                    self._transfer_file(package["archive"], uploads[package["directory"]])
            return self.remote(arguments | {"uploads": uploads}, variables)
        finally:
            self._remove_tmp_path(directory)
