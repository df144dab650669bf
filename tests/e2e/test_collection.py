"""The manual's playbook runs the etcd and haproxy roles from the installed collection on real machines."""

import re
import shutil
import sys

import pytest
import yaml

from tests.e2e.cluster import REPOSITORY, run
from tests.support.collection import Project

ADDRESSES = {"e1": "10.90.40.11", "e2": "10.90.40.12", "e3": "10.90.40.13", "lb": "10.90.40.10"}
GROUPS = {"etcd": ["e1", "e2", "e3"], "control_plane": ["e1"], "load_balancer": ["lb"]}


def inventory(variables):
    children = {
        group: {"hosts": {host: {"ansible_host": ADDRESSES[host]} for host in hosts}}
        for group, hosts in GROUPS.items()
    }
    return yaml.safe_dump({"all": {"vars": variables, "children": children}})


@pytest.fixture
def project(tmp_path):
    """A project whose inventory has only connection variables. KubeForge makes machines and certificates."""
    machines = tmp_path / "machines.yml"
    settings = {"name": "e2e-collection", "provider": "local", "local": {"network": "10.90.40.0/24"}}
    machines.write_text(inventory({"kubeforge": settings}))
    script = [sys.executable, REPOSITORY / "tests/molecule/machines.py"]
    try:
        run(*script, "create", machines, tmp_path, seconds=900)
        generated = yaml.safe_load((tmp_path / "inventory/machines.yml").read_text())["all"]
        (tmp_path / "project").mkdir()
        project = Project(tmp_path / "project")
        shutil.copytree(generated["vars"]["kubeforge_machine_files"], project.directory / "certificates")
        variables = generated["vars"] | generated["hosts"]["e1"]
        connection = {name: value for name, value in variables.items() if name.startswith("ansible_")}
        (project.directory / "hosts.yml").write_text(inventory(connection))
        yield project
    finally:
        run(*script, "destroy", machines, tmp_path, seconds=300)


def test_roles_run_from_collection_and_as_copies(project):
    def changes(playbook):
        return [int(count) for count in re.findall(r"changed=(\d+)", ansible("playbook", playbook))]

    def ansible(command, *arguments):
        return project.ansible(command, "-i", "hosts.yml", *arguments)

    assert all(changes("site.yml"))
    keys = "/etc/kubernetes/pki/etcd"
    health = (
        f"ETCDCTL_API=3 etcdctl --endpoints=https://127.0.0.1:2379 --cacert={keys}/ca.crt"
        f" --cert={keys}/healthcheck-client.crt --key={keys}/healthcheck-client.key endpoint health --cluster"
    )
    assert ansible("adhoc", "e1", "-m", "raw", "-a", health).count("is healthy") == 3
    assert "haproxy" in ansible("adhoc", "lb", "-m", "raw", "-a", "ss -ltnp sport = :6443")

    shutil.copytree(project.installed / "roles", project.directory / "roles")
    example = (project.directory / "site.yml").read_text()
    (project.directory / "copies.yml").write_text(example.replace("role: kubeforge.machine.", "role: "))
    assert changes("copies.yml") == [0, 0, 0, 0]
