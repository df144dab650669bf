"""examples/terraform with OpenTofu, by the commands of docs/terraform.md."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest

from kubeforge.inventory import connection, load, members
from kubeforge.membership import removal_plan
from kubeforge.ssh import client as ssh
from kubeforge.ssh import masters
from tests import sshd

_ROOT = Path(__file__).parents[3]
TOFU = shutil.which("tofu", path=f"{os.environ['PATH']}:{_ROOT / '.cache/opentofu/bin'}")
pytestmark = [
    pytest.mark.tier3,
    pytest.mark.skipif(
        not (TOFU and sshd.program()), reason="needs tofu and sshd: make test-component TIER=3"
    ),
]


@pytest.fixture
def apply(tmp_path):
    directory = shutil.copytree(_ROOT / "examples/terraform", tmp_path / "terraform")

    def tofu(*arguments):
        environment = {"HOME": str(tmp_path), "TF_CLI_CONFIG_FILE": os.devnull}
        return subprocess.check_output([TOFU, *arguments], cwd=directory, env=environment, timeout=120)

    def apply(*options, workers=None):
        if workers is not None:
            machines = {f"cp{n}": {"group": "control_plane", "address": f"192.0.2.1{n}"} for n in (1, 2, 3)}
            machines |= {name: {"group": "workers", "address": address} for name, address in workers.items()}
            (directory / "terraform.tfvars.json").write_text(json.dumps({"machines": machines}))
        tofu("apply", "-auto-approve", *options)
        (directory / "inventory/machines.json").write_bytes(tofu("output", "-json", "kubeforge_inventory"))
        return load.load(directory / "inventory")

    tofu("fmt", "-check")
    tofu("init")
    return apply


def recorded(inventory):
    return {machine.name: members.from_machine(inventory, machine) for machine in inventory.machines}


def test_outputs_are_an_inventory_that_follows_removed_and_moved_machines(apply):
    first = apply()
    assert [machine.address for machine in first.control_plane] == ["192.0.2.11", "192.0.2.12", "192.0.2.13"]
    assert ([machine.name for machine in first.workers], first.api_host) == (["w1", "w2"], "192.0.2.10")
    assert apply().machines == first.machines

    second = apply('-replace=terraform_data.machine["w1"]', workers={"w1": "192.0.2.31"})
    assert removal_plan.removal_problems(second, recorded(first)) == []
    removals = removal_plan.find_removals(second, recorded(first), replaced={"w1"})
    assert [member.name for member in (*removals.gone, *removals.changed)] == ["w2", "w1"]
    leaving = members.to_machine(removals.gone[0], second)
    assert connection.ssh_arguments(leaving) == connection.ssh_arguments(first.find_machine("w2"))
    assert apply(workers={}).workers == ()


def test_new_host_key_is_accepted_only_for_a_replaced_machine(apply, tmp_path):
    server = sshd.Sshd(tmp_path)

    def log_in(inventory):
        machine = inventory.find_machine("w1")
        variables = machine.variables | server.machine(ansible_user=server.user).variables
        with ssh.connect(msgspec.structs.replace(machine, variables=variables), server.known_hosts) as client:
            return ssh.run(client, t"echo in").stdout

    try:
        server.start()
        assert log_in(apply()) == "in\n"
        server.stop()
        server.host_key = sshd.generate_key(tmp_path / "new")
        server.start()
        with pytest.raises(ssh.Unreachable, match="host key has changed"):
            log_in(apply())
        assert log_in(apply('-replace=terraform_data.machine["w1"]')) == "in\n"
    finally:
        masters.close_idle()
        server.stop()
