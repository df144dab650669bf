"""The package layout, and the module paths of earlier releases."""

import importlib
import importlib.util
import pkgutil
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from control_plane.compat import finder, moved, renamed

ROOT = Path(__file__).parents[2]
RELEASED = Path(__file__).with_name("released_modules.txt").read_text().split()


def run_python(*arguments):
    result = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, cwd=ROOT)
    assert result.returncode == 0, result.stderr
    return result.stdout + result.stderr


def test_released_module_paths_import_same_object_as_current_paths():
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
    run_python("-c", script, *RELEASED)


def test_from_imports_find_modules_that_were_renamed_in_a_package_that_moved():
    script = "from kubeforge.watch import patience; from kubeforge import sealing, state; "
    output = run_python("-c", script + "print(patience.__name__, sealing.__name__, state.Busy.__module__)")
    assert output == "kubeforge.workflows.watch.backoff kubeforge.state.encryption kubeforge.state.local\n"


@pytest.mark.parametrize("name", ["kubelet", "renewal", "cluster_dns", "apiserver.storage.move"])
def test_released_programs_run_with_python_m(name):
    assert "--" in run_python("-m", f"control_plane.{name}", "--help")


def test_every_legacy_name_still_resolves():
    for path, names in moved.NAMES.items():
        module = importlib.import_module(path)
        assert [name for name in names if name in vars(module) or not hasattr(module, name)] == [], path


def test_every_renamed_function_and_member_keeps_its_old_name():
    for path in renamed.NAMES.modules():
        module = importlib.import_module(path)
        for old, current in renamed.names(path).items():
            owner, _, member = old.rpartition(".")
            if owner:
                assert member in vars(getattr(module, owner)), f"{path}.{old}"
            else:
                value = getattr(module, old)
                if old in renamed.parameters(path):
                    value = value.__wrapped__
                assert value is getattr(module, current), f"{path}.{old}"


def test_legacy_member_names_forward_reads_writes_and_calls():
    from control_plane.api.jsontext import _ScanError
    from control_plane.client.informer import Lister

    lister = Lister()
    lister.add_index("all", lambda _: ["value"])
    lister.put({"metadata": {"name": "a"}})
    assert lister.count("all", "value") == lister.count_by_index("all", "value") == 1
    error = _ScanError.__new__(_ScanError)
    error.at = 7
    assert error.pos == error.at == 7


def test_unknown_module_or_attribute_still_raises():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("control_plane.kubelet.missing")
    assert not hasattr(importlib.import_module("kubeforge.state"), "missing")


def test_no_legacy_module_path_shadows_current_module():
    for package in ("control_plane", "kubeforge"):
        for file in (ROOT / package).rglob("*.py"):
            name = ".".join(file.relative_to(ROOT).with_suffix("").parts)
            assert finder.current_path(name) == name


def test_the_import_contract_covers_every_package_of_kubeforge():
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    [layers] = [contract["layers"] for contract in contracts if contract["name"].startswith("kubeforge:")]
    groups = {"stages", "operations", "state"}
    packages = {
        f"{group}.{module.name}".lstrip(".")
        for group in ("", *groups)
        for module in pkgutil.iter_modules([str(ROOT / "kubeforge" / group)])
    }
    assert packages - groups == set(" | ".join(layers).split(" | "))


def test_no_test_file_is_imported():
    """A test file that is also imported runs twice, so its classes and constants exist twice."""
    files = [*(ROOT / "tests").rglob("*.py"), *(ROOT / "benchmarks").rglob("*.py")]
    test_files = {file.stem for file in files if file.name.startswith("test_")}
    statement = re.compile(r"^ *(?:from tests\b\S* import (?:\([^)]*|.*)|import tests\b.*)", re.MULTILINE)
    imports = {
        f"{file.relative_to(ROOT)} imports {name}"
        for file in files
        for text in statement.findall(file.read_text())
        for name in test_files.intersection(re.findall(r"\w+", text))
    }
    assert not imports, "Move what these files share into a helper module."


def test_directories_of_unit_tests_mirror_the_packages():
    unit = ROOT / "tests/unit"
    directories = {file.parent.relative_to(unit) for file in unit.rglob("test_*.py")}
    assert [directory for directory in directories if not (ROOT / directory).is_dir()] == []
