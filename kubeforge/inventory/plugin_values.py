"""Reads the `value_files` of the CNI plugin's chart, which override what is derived from the settings."""

import contextlib
from typing import Any

from control_plane.api import yamltext
from kubeforge.inventory import model
from kubeforge.paths import expand_home


def read(inventory: model.Inventory) -> list[dict[str, Any]]:
    """Return the files' documents in order.

    A missing or invalid file must not stop commands such as `down`. `plan` and `up` report it when they load
    the add-on.
    """
    documents: list[Any] = []
    for addon in inventory.settings.addons:
        for name in addon.chart.value_files if addon.name == inventory.settings.network.plugin else ():
            path = inventory.path.parent / expand_home(name)
            with contextlib.suppress(OSError, ValueError):
                documents += yamltext.load_all(path.read_bytes()) if path.is_file() else []
    return [document for document in documents if isinstance(document, dict)]
