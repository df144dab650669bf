"""The package layout, and the modules that machines and users start by name."""

import ast
import pkgutil
import re
from pathlib import Path

import grimp

ROOT = Path(__file__).parents[2]


def test_every_module_that_a_unit_script_or_page_starts_exists():
    directories = ("roles", "playbooks", "templates", "kubeforge", "control_plane", "docs")
    started = {
        name
        for directory in directories
        for file in (ROOT / directory).rglob("*")
        if file.suffix in (".j2", ".yml", ".py", ".sh", ".md")
        for name in re.findall(r"""-m["',\s]+((?:control_plane|kubeforge)(?:\.\w+)+)""", file.read_text())
    }
    paths = {name: ROOT / name.replace(".", "/") for name in started}
    assert "control_plane.node.certificate_renewal" in started
    assert [
        name
        for name, path in paths.items()
        if not path.with_suffix(".py").is_file() and not (path / "__main__.py").is_file()
    ] == []


def test_each_package_of_the_installer_is_on_the_map_and_names_the_packages_that_it_uses():
    packages = {module.name for module in pkgutil.iter_modules([str(ROOT / "kubeforge")]) if module.ispkg}
    graph, contributing = (
        grimp.build_graph("kubeforge", cache_dir=None),
        (ROOT / "CONTRIBUTING.md").read_text(),
    )
    for name in sorted(packages):
        assert f"\n  {name}/ " in contributing
        modules = {f"kubeforge.{name}", *graph.find_descendants(f"kubeforge.{name}")}
        imported = {
            target for module in modules for target in graph.find_modules_directly_imported_by(module)
        }
        used = {f"{target}.".split(".")[1] for target in imported} & (packages - {name})
        docstring = ast.get_docstring(ast.parse((ROOT / "kubeforge" / name / "__init__.py").read_text()))
        assert " ".join(docstring.split()).endswith(
            f"Uses: {', '.join(sorted(used)) or 'no other package'}."
        ), name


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
