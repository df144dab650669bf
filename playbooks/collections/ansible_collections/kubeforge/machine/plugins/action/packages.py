"""Install missing packages with apt. `modules/packages.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Installs packages and records them, so that a reset removes only these.

    All roles get their packages here. Those in `kubeforge_bundled.packages` need no installation.
    """

    programs = ("systemd", "managed_files", "packages")
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {
        "names": {"type": "list", "elements": "str", "required": True},
        "service": {"type": "str", "default": ""},
    }

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        provided = variables.get("kubeforge_bundled", {}).get("packages", ())
        names = [name for name in arguments["names"] if name not in provided]
        return self.remote(arguments | {"names": names}, variables)
