"""The built collection installs, and ansible-doc describes its modules and roles as they are."""

import importlib
import json
import shutil

import pytest

from kubeforge import __version__
from scripts.collection import ROOT, SOURCE
from tests.support.collection import Project

# Imported here, before another test's inventory makes Ansible take over the package `ansible_collections`.
ACTIONS = {
    path.stem: importlib.import_module(f"ansible_collections.kubeforge.machine.plugins.action.{path.stem}")
    for path in (SOURCE / "plugins/action").glob("*.py")
}


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    return Project(tmp_path_factory.mktemp("collection"))


def documented_argument_spec(options):
    """Return documented options in the form of an argument spec."""
    return {
        name: {
            {"suboptions": "options"}.get(key, key): documented_argument_spec(value)
            if key == "suboptions"
            else value
            for key, value in option.items()
            if key != "description"
        }
        for name, option in options.items()
    }


def test_collection_has_product_version_and_no_symlinks(project):
    manifest = json.loads((project.installed / "MANIFEST.json").read_text())
    assert manifest["collection_info"]["version"] == __version__
    assert not [path for path in project.installed.rglob("*") if path.is_symlink() or path.name == "molecule"]


def test_every_module_is_documented_with_the_options_that_it_accepts(project):
    docs = json.loads(project.ansible("doc", "--json", *(f"kubeforge.machine.{name}" for name in ACTIONS)))
    for name, action in ACTIONS.items():
        page = docs[f"kubeforge.machine.{name}"]
        assert (
            documented_argument_spec(page["doc"].get("options", {})) == action.ActionModule.argument_spec
        ), name
        assert f"kubeforge.machine.{name}:" in page["examples"]


def test_every_role_is_documented(project):
    roles = json.loads(project.ansible("doc", "--type", "role", "--list", "--json", "kubeforge.machine"))
    assert set(roles) == {f"kubeforge.machine.{role.name}" for role in (ROOT / "roles").iterdir()}
    assert all(role["entry_points"]["main"] for role in roles.values())


def test_ansible_collection_example_and_copied_roles_pass_syntax_check(project):
    shutil.copytree(project.installed / "roles", project.directory / "roles")
    names = [role.name for role in (project.directory / "roles").iterdir()]
    (project.directory / "copies.yml").write_text(json.dumps([{"hosts": "all", "roles": names}]))
    assert "copies.yml" in project.ansible("playbook", "--syntax-check", "site.yml", "copies.yml")
