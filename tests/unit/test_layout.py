"""The package layout, and the module paths of earlier releases."""

import importlib
import importlib.util
import pkgutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from control_plane.compat import finder, moved

ROOT = Path(__file__).parents[2]
RELEASED = Path(__file__).with_name("released_modules.txt").read_text().split()


def python(*arguments):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def test_every_released_module_imports_as_the_same_object_as_its_current_path():
    script = """
import importlib, importlib.util, sys
for name in sys.argv[1:]:
    if name.endswith("__main__"):
        assert importlib.util.find_spec(name), name
    else:
        module = importlib.import_module(name)
        from control_plane.compat.finder import current_path
        assert module is sys.modules[current_path(name)], name
        assert module.__spec__.name == current_path(name), name
"""
    python("-c", script, *RELEASED)


def test_from_imports_find_modules_that_were_renamed_in_a_package_that_moved():
    script = "from kubeforge.watch import patience; from kubeforge import sealing, state; "
    output = python("-c", script + "print(patience.__name__, sealing.__name__, state.Busy.__module__)")
    assert output == "kubeforge.operations.watch.backoff kubeforge.state.encryption kubeforge.state.local\n"


@pytest.mark.parametrize("name", ["kubelet", "renewal", "cluster_dns", "apiserver.storage.move"])
def test_released_programs_run_with_python_m(name):
    assert "--" in python("-m", f"control_plane.{name}", "--help")


def test_every_old_name_resolves():
    for path, names in moved.NAMES.items():
        module = importlib.import_module(path)
        assert [name for name in names if name in vars(module) or not hasattr(module, name)] == [], path


def test_unknown_names_fail_as_usual():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("control_plane.kubelet.missing")
    assert not hasattr(importlib.import_module("kubeforge.state"), "missing")


def test_no_old_path_hides_a_current_module():
    for package in ("control_plane", "kubeforge"):
        for file in (ROOT / package).rglob("*.py"):
            name = ".".join(file.relative_to(ROOT).with_suffix("").parts)
            assert finder.current_path(name) == name


def test_the_import_contract_covers_every_package_of_kubeforge():
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    [layers] = [one["layers"] for one in contracts if one.get("containers") == ["kubeforge"]]
    groups = {"stages", "operations", "state"}
    found = {
        f"{group}.{module.name}".lstrip(".")
        for group in ("", *groups)
        for module in pkgutil.iter_modules([str(ROOT / "kubeforge" / group)])
    }
    assert found - groups == set(" | ".join(layers).split(" | "))
