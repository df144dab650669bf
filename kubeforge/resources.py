"""Where the files that are not Python live: playbooks, roles, templates, inventories.

In a source tree they are siblings of the package; in an installed wheel they are inside it, under `_assets/`.
"""

import functools
import importlib.util
from pathlib import Path
from types import ModuleType

from kubeforge import errors

PACKAGE = Path(__file__).resolve().parent
_ROOTS = (PACKAGE / "_assets", PACKAGE.parent)
_PLUGIN_UTILS = "playbooks/collections/ansible_collections/kubeforge/machine/plugins/plugin_utils"


def path(name: str) -> Path:
    """Return the path of a shipped file or directory, such as `playbooks/site.yml`.

    Raises: errors.KubeforgeError when this installation lacks it.
    """
    for root in _ROOTS:
        candidate = root / name
        if candidate.exists():
            return candidate
    raise errors.KubeforgeError(
        f"this installation of kubeforge lacks {name}",
        hint="reinstall kubeforge with: pip install --force-reinstall",
    )


def source_root() -> Path | None:
    """Return the root of the source tree, or None in an installed package."""
    root = PACKAGE.parent
    return root if (root / "pyproject.toml").is_file() and (root / "control_plane").is_dir() else None


@functools.cache
def collection_module(name: str) -> ModuleType:
    """Load a module of the collection's `plugin_utils`, which is not on our import path.

    `runpy.run_path` fails once Ansible has read an inventory, because its import hook claims this path.
    """
    spec = importlib.util.spec_from_file_location(name, path(f"{_PLUGIN_UTILS}/{name}.py"))
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
