"""How machines are reached: jump hosts, passwords, sudo."""

from pathlib import Path

import pytest

from kubeforge.config import schema
from kubeforge.converge import variables
from kubeforge.inventory import connection, model
from kubeforge.ssh import shell
from kubeforge.state import local as states


def machine(**host_vars: object) -> model.Machine:
    return model.Machine(
        name="w1", address="192.0.2.1", groups=("workers",), variables={"ansible_user": "ana", **host_vars}
    )


@pytest.mark.parametrize(
    ("arguments", "command"),
    [
        pytest.param("-o ProxyJump=ana@bastion", "ssh -W 192.0.2.1:22 ana@bastion", id="jump"),
        pytest.param("-J ana@bastion:2222", "ssh -W 192.0.2.1:22 ssh://ana@bastion:2222", id="port"),
        pytest.param("-Jone,two:22,three", "ssh -J one,two:22 -W 192.0.2.1:22 three", id="several"),
        pytest.param("-o 'ProxyJump bastion' -o ProxyJump=x", "ssh -W 192.0.2.1:22 bastion", id="first-wins"),
        pytest.param(
            "-C -o ProxyCommand='ssh -W %h:%p -q %r@bastion'",
            "ssh -W 192.0.2.1:22 -q ana@bastion",
            id="command",
        ),
        pytest.param("-oproxycommand='nc %%h %h'", "nc %h 192.0.2.1", id="escaped"),
        pytest.param("-o ProxyJump=none", "", id="none"),
        pytest.param("-o StrictHostKeyChecking=no", "", id="other"),
    ],
)
def test_jump_host_options_become_proxy_command(arguments: str, command: str) -> None:
    for name in ("ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args"):
        assert connection.proxy_command(machine(**{name: arguments})) == command


def test_proxy_command_brackets_ipv6_address() -> None:
    ipv6_machine = machine(ansible_host="2001:db8::1", ansible_ssh_common_args="-J bastion")
    assert connection.proxy_command(ipv6_machine) == "ssh -W '[2001:db8::1]:22' bastion"


def test_sudo_gets_become_password_on_stdin() -> None:
    assert shell.wrap_as_root(machine(), ["id"]) == (["sudo", "-n", "id"], "")
    command, stdin = shell.wrap_as_root(machine(ansible_become_password="s3cret"), ["id"])
    assert command[:2] == ["sudo", "-S"] and "s3cret" not in shell.render(command)
    assert stdin.startswith("s3cret\n")
    assert shell.wrap_as_root(machine(ansible_user="root"), ["id"]) == (["id"], "")


def test_passwords_reach_ansible_by_environment_not_files(tmp_path: Path) -> None:
    worker = machine(ansible_become_password="s3cret")
    control = model.Machine(name="cp1", address="192.0.2.2", groups=("control_plane",))
    inventory = model.Inventory(path=tmp_path, settings=schema.ClusterSettings(), machines=(control, worker))
    written = variables.dump_yaml(
        variables.build_ansible_inventory(inventory, states.ClusterState(tmp_path), {})
    )
    assert "s3cret" not in written
    (name,) = connection.password_environment(inventory)
    assert f"lookup('ansible.builtin.env', '{name}')" in written.replace("''", "'")
