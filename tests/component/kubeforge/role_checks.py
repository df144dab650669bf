"""Checks role variables against the roles' argument specs."""

import json
import shutil
from pathlib import Path
from typing import Any

import yaml

from kubeforge.converge import ansible, variables
from kubeforge.inventory import load, model
from kubeforge.software.bundle import bundles
from kubeforge.state import local as states

ROOT = Path(__file__).parents[3]
FACTS = {
    "system": "debian",
    "release": "12",
    "architecture": "x86_64",
    "memory": 2**32,
    "pythons": [11],
    "container": False,
    "sys_resource": True,
    "cgroup": 2,
    "hugetlb": True,
    "systemd": 252,
    "resolver": "/etc/resolv.conf",
}


def argument_spec_check_plays() -> list[dict[str, Any]]:
    """Return site.yml's plays with each role replaced by a check of its variables."""
    plays = []
    for play in yaml.safe_load((ROOT / "playbooks/site.yml").read_text()):
        tasks = []
        imports = [
            task["ansible.builtin.import_role"]
            for task in play["tasks"]
            if "ansible.builtin.import_role" in task
        ]
        for role in [entry["name"] for entry in imports]:
            specs = yaml.safe_load((ROOT / "roles" / role / "meta/argument_specs.yml").read_text())
            arguments = {"argument_spec": specs["argument_specs"]["main"]["options"]}
            tasks.append({"name": role, "ansible.builtin.validate_argument_spec": arguments})
        if tasks:
            plays.append(
                {"name": play["name"], "hosts": play["hosts"], "gather_facts": False, "tasks": tasks}
            )
    return plays


def run(
    directory: Path,
    inventory_file: Path,
    plays: object = None,
    *,
    migration: model.Migration | None = None,
    **extra: object,
) -> ansible.PlaybookResult:
    inventory = load.load(inventory_file).derive(migration=migration)
    state = states.ClusterState(directory / "state")
    bundle = bundles.Bundle(
        architecture="x86_64",
        folder=directory,
        checksum="c",
        runtime="r",
        images=(("localhost/kubeforge/pause:1", "pause.tar"),),
    )
    (directory / "manifest.json").write_text(
        json.dumps({"target": {"python": "3.15", "interpreter": "i", "arch": "x86_64"}})
    )
    data = variables.build_ansible_inventory(
        inventory, state, {machine.name: bundle for machine in inventory.cluster}
    )
    data["all"]["vars"] |= {"kubeforge_machine": FACTS, **extra}
    states.write_atomic(state.ansible_dir / "inventory.yml", variables.dump_yaml(data))
    shutil.copytree(ROOT / "playbooks/group_vars", directory / "group_vars")
    playbook = directory / "check.yml"
    playbook.write_text(yaml.safe_dump(plays or argument_spec_check_plays()))
    return ansible.run(str(playbook), state, len(inventory.machines), lambda event: None)
