"""Every role follows the project's layout and documents its variables accurately."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

ROLES = Path(__file__).resolve().parents[3] / "roles"
NAMES = sorted(path.name for path in ROLES.iterdir() if path.is_dir())
STEPS = ["preflight", "install", "configure", "run"]


def load(path: Path) -> Any:
    return yaml.safe_load(path.read_text())


def argument_spec_options(role: str) -> dict[str, Any]:
    specs: dict[str, Any] = load(ROLES / role / "meta/argument_specs.yml")["argument_specs"]["main"][
        "options"
    ]
    return specs


@pytest.mark.parametrize("role", NAMES)
def test_role_defaults_match_argument_spec(role: str) -> None:
    declared = {
        name: spec["default"] for name, spec in argument_spec_options(role).items() if "default" in spec
    }
    assert load(ROLES / role / "defaults/main.yml") == declared


@pytest.mark.parametrize("role", NAMES)
def test_role_variables_have_description_and_default_or_are_required(role: str) -> None:
    for name, spec in argument_spec_options(role).items():
        assert name.startswith(f"{role}_"), name
        assert spec["type"], name
        assert spec["description"].endswith("."), name
        assert spec.get("required", False) != ("default" in spec), name


@pytest.mark.parametrize("role", NAMES)
def test_role_main_only_imports_tagged_step_files(role: str) -> None:
    tasks = load(ROLES / role / "tasks/main.yml")
    steps = [task["ansible.builtin.import_tasks"].removesuffix(".yml") for task in tasks]
    assert steps == [step for step in STEPS if (ROLES / role / f"tasks/{step}.yml").exists()]
    for task, step in zip(tasks, steps, strict=True):
        extra_tags = ["always"] if step == "preflight" else []
        assert task["tags"] == [role, f"{role}_{step}", *extra_tags]


@pytest.mark.parametrize("role", NAMES)
def test_role_uses_no_inventory_groups_or_cluster_variables(role: str) -> None:
    files = [path for path in (ROLES / role).rglob("*") if path.is_file() and "molecule" not in path.parts]
    for path in files:
        text = path.read_text()
        assert "groups." not in text and "groups[" not in text, path
        assert set(re.findall(r"\bkubeforge_\w+", text)) <= {"kubeforge_machine", "kubeforge_bundled"}, path


@pytest.mark.parametrize("role", NAMES)
def test_every_role_variable_is_used(role: str) -> None:
    role_dir = ROLES / role
    text = "".join(
        path.read_text()
        for directory in ("tasks", "templates", "vars")
        for path in (role_dir / directory).rglob("*")
        if path.is_file()
    )
    assert [name for name in argument_spec_options(role) if name not in text] == []


@pytest.mark.parametrize("role", NAMES)
def test_each_role_has_molecule_scenario_with_unique_network(role: str) -> None:
    scenario = ROLES / role / "molecule/default"
    assert all((scenario / name).exists() for name in ("molecule.yml", "converge.yml", "verify.yml"))
    settings = {name: load(ROLES / name / "molecule/default/inventory.yml") for name in NAMES}
    networks = [inventory["all"]["vars"]["kubeforge"]["local"]["network"] for inventory in settings.values()]
    assert len(set(networks)) == len(networks)
