"""Maintains the CNI configuration file, into which service meshes and other add-ons chain their plugins.

Their installers watch the file, reformat it and add their plugin again after every change. It is therefore
written only if our own entries differ in meaning, and always with the other entries in place.

The file is removed at boot. The chained plugins come back from a saved copy, because pods would otherwise
start without them until their installers run again.
"""

import logging
import stat
from pathlib import Path
from typing import Any, Final

import msgspec

from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write

log = logging.getLogger(__name__)

SAVED_NAME: Final = "kubeforge-chained-plugins.json"
SETTLE_SECONDS: Final = 1.0
"""How long an installer may take to replace the file. Linkerd's does not do it atomically."""

ConfigList = dict[str, Any]


def merge_config(managed: ConfigList, existing: ConfigList) -> ConfigList:
    """Returns ``existing`` with our settings and plugins. Other plugins keep their positions."""
    missing_plugins = {plugin["type"]: plugin for plugin in managed["plugins"]}
    plugins = [missing_plugins.pop(plugin["type"], plugin) for plugin in existing.get("plugins", ())]
    # The first plugin creates the interface on which all others work.
    for position, plugin in enumerate(managed["plugins"]):
        if plugin["type"] in missing_plugins:
            plugins.insert(position, plugin)
    return {**existing, **managed, "plugins": plugins}


def _read_config_list(path: Path) -> ConfigList | None:
    """Returns the configuration list in a file, or None if the file is missing or has none."""
    try:
        config = msgspec.json.decode(path.read_bytes(), type=ConfigList)
        plugins = msgspec.convert(config.get("plugins"), list[dict[str, Any]])
    except FileNotFoundError, msgspec.MsgspecError, UnicodeDecodeError:
        return None
    return config if all(isinstance(plugin.get("type"), str) for plugin in plugins) else None


def _write_config_list(path: Path, config: ConfigList, mode: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    atomic_write.write(path, msgspec.json.format(msgspec.json.encode(config), indent=2) + b"\n", mode=mode)


class ConfigFile:
    """The file at ``path``, with its saved copy in ``state_dir`` and the plugins in ``bin_dir``."""

    def __init__(self, path: Path, state_dir: Path, bin_dir: Path, clock: Clock) -> None:
        self.path = path
        self._saved_copy_path = state_dir / SAVED_NAME
        self._bin_dir = bin_dir
        self._clock = clock
        self._has_synced = False

    async def sync(self, own_json: bytes) -> None:
        """Brings our entries up to date. Raises: ``OSError``."""
        managed_config = msgspec.json.decode(own_json, type=ConfigList)
        existing_config = _read_config_list(self.path)
        if existing_config is None and (self._has_synced or self.path.exists()):
            await self._clock.sleep(SETTLE_SECONDS)
            existing_config = _read_config_list(self.path)
        config = merge_config(managed_config, existing_config or self._restore_saved_config(managed_config))
        if config != existing_config:
            _write_config_list(self.path, config, self._file_mode())
            log.info("wrote %s", self.path)
        if config == managed_config:
            self._saved_copy_path.unlink(missing_ok=True)
        elif config != _read_config_list(self._saved_copy_path):
            _write_config_list(self._saved_copy_path, config, self._file_mode())
        self._has_synced = True

    def _file_mode(self) -> int:
        """The file's present or saved permissions. An installer may have put credentials in it."""
        existing_path = next((path for path in (self.path, self._saved_copy_path) if path.exists()), None)
        return stat.S_IMODE(existing_path.stat().st_mode) if existing_path else 0o644

    def _restore_saved_config(self, managed_config: ConfigList) -> ConfigList:
        """Returns the saved copy without plugins that were uninstalled since, which would stop all pods."""
        saved_config = _read_config_list(self._saved_copy_path) or managed_config
        own_types = {plugin["type"] for plugin in managed_config["plugins"]}
        plugins = []
        for plugin in saved_config["plugins"]:
            if plugin["type"] in own_types or (self._bin_dir / plugin["type"]).exists():
                plugins.append(plugin)
            else:
                log.warning(
                    "not restoring the CNI plugin %r, which is not in %s", plugin["type"], self._bin_dir
                )
        return {**saved_config, "plugins": plugins}
