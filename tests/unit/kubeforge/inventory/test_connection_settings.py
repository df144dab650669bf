"""The inventory takes what it leaves open from ssh's configuration and from ansible.cfg."""

import getpass
import os
import threading

import pytest

from kubeforge import errors
from kubeforge.inventory import ansible_config, connection, load, members, ssh_config


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in [name for name in os.environ if name.startswith("ANSIBLE_")]:
        monkeypatch.delenv(name)

    def read(host, *, ssh="", ansible="", settings=""):
        (tmp_path / "config").write_text(ssh)
        (tmp_path / "config").chmod(0o600)
        (tmp_path / "ansible.cfg").write_text(ansible)
        arguments = f"ansible_ssh_extra_args='-F {tmp_path}/config'"
        (tmp_path / "hosts").write_text(f"[control_plane]\n{host} {arguments}\n[all:vars]\n{settings}\n")
        return load.load(tmp_path / "hosts", resolve=lambda name: {"cp1": "192.0.2.1"}.get(name, name))

    return read


def login(inventory):
    (machine,) = inventory.machines
    return machine.address, machine.ssh_user, machine.ssh_host, machine.ssh_port


BLOCK = "HostName 192.0.2.7\nUser ana\nPort 2200\n"


@pytest.mark.parametrize(
    ("host", "config", "expected"),
    [
        ("cp1", "", ("192.0.2.1", "root", "192.0.2.1", 22)),
        ("cp1", f"Host other\n{BLOCK}", ("192.0.2.1", "root", "192.0.2.1", 22)),
        ("cp1", f"Host cp1\n{BLOCK}", ("192.0.2.7", "ana", "cp1", 2200)),
        ("cp1", "Host cp*\nProxyJump gate\n", ("192.0.2.1", "root", "cp1", 22)),
        ("cp1", "Host 192.0.2.*\nUser ana\n", ("192.0.2.1", "ana", "192.0.2.1", 22)),
        ("cp1 ansible_host=box", f"Host box\n{BLOCK}", ("192.0.2.7", "ana", "box", 2200)),
        ("cp1 ansible_user=bo ansible_port=22", f"Host cp1\n{BLOCK}", ("192.0.2.7", "bo", "cp1", 22)),
        ("cp1 kubeforge_address=192.0.2.9", f"Host cp1\n{BLOCK}", ("192.0.2.9", "ana", "cp1", 2200)),
    ],
)
def test_ssh_configuration_supplies_address_user_and_port(read, host, config, expected):
    assert login(read(host, ssh=config)) == expected


def test_users_own_name_counts_only_if_the_configuration_names_it(read, tmp_path, monkeypatch):
    # ssh prints the name of whoever runs it when nothing is configured. This one is run by `me`.
    wrapper = tmp_path / "ssh"
    rename = f"s/^user {getpass.getuser()}$/user me/"
    script = f'case "$*" in *kubeforge-*) exec ssh "$@";; esac; ssh "$@" | sed "{rename}"'
    wrapper.write_text(f"#!/bin/sh\n{script}\n")
    wrapper.chmod(0o755)
    monkeypatch.setattr(ssh_config, "_account", lambda: ("me", tmp_path / "missing"))
    host = f"cp1 ansible_ssh_executable={wrapper}"
    assert login(read(host, ssh="Host other\nUser me\n"))[1] == "root"
    assert login(read(host, ssh="Host other\nUser x\nHost *\nUser me\n"))[1] == "me"


ANSIBLE = """
[defaults]
remote_user = deploy
remote_port = 2222
private_key_file = keys/deploy
host_key_checking = False
[ssh_connection]
ssh_args = -o ProxyJump=gate
"""


def test_ansible_cfg_supplies_defaults_and_warns_about_the_rest(read, tmp_path, monkeypatch):
    inventory = read("cp1", ansible=ANSIBLE, ssh="User ana")
    (machine,) = inventory.machines
    assert (machine.ssh_user, machine.ssh_port, machine.ssh_key) == ("deploy", 2222, tmp_path / "keys/deploy")
    assert connection.ssh_arguments(machine)[:2] == ["-o", "ProxyJump=gate"]
    assert inventory.unread == {
        "host_key_checking in Ansible's configuration": "host keys are always checked"
    }
    monkeypatch.setenv("ANSIBLE_REMOTE_USER", "ci")
    assert login(read("cp1 ansible_port=22", ansible=ANSIBLE))[1::2] == ("ci", 22)


def test_ansible_cfg_in_a_world_writable_directory_is_not_read(read, tmp_path):
    tmp_path.chmod(0o777)
    (tmp_path / "ansible.cfg").write_text(ANSIBLE)
    assert ansible_config.read().variables == {}


def test_machines_that_kubeforge_creates_ignore_the_users_login_settings(read):
    inventory = read(
        "cp1 ansible_host=10.77.0.11",
        ansible=ANSIBLE,
        ssh="User ana",
        settings="kubeforge={'provider': 'local'}",
    )
    assert login(inventory) == ("10.77.0.11", "root", "10.77.0.11", 22)


def test_removed_machine_keeps_its_own_host_key_alias(read):
    old = read("cp1 ansible_ssh_common_args='-o HostKeyAlias=one'")
    remaining = read("cp2 ansible_host=192.0.2.2 ansible_ssh_common_args='-J gate -oHostKeyAlias=two'")
    machine = members.to_machine(members.from_machine(old, old.machines[0]), remaining)
    assert connection.ssh_arguments(machine)[:4] == ["-J", "gate", "-o", "HostKeyAlias=one"]


def test_unbalanced_quotes_in_ssh_arguments_are_an_inventory_error(read):
    with pytest.raises(errors.ConfigError, match="no closing quotation"):
        read("cp1", ansible='[ssh_connection]\nssh_common_args = -o "ProxyCommand=x\n')


def test_name_that_only_the_inventory_knows_is_reached_at_its_address(read, tmp_path):
    def unknown(name):
        raise OSError(name)

    read("cp1 kubeforge_address=192.0.2.9", ssh="Host cp*\nForwardAgent yes\n")
    assert load.load(tmp_path / "hosts", resolve=unknown).machines[0].ssh_host == "192.0.2.9"
    read("cp1 kubeforge_address=192.0.2.9", ssh="Host cp*\nProxyJump gate\n")
    assert load.load(tmp_path / "hosts", resolve=unknown).machines[0].ssh_host == "cp1"


@pytest.mark.parametrize("key", ["ssh_args", "ssh_common_args"])
def test_ansible_cfg_does_not_decide_host_keys_retries_or_shared_connections(read, key):
    proxy = "ProxyCommand=ssh -o StrictHostKeyChecking=no -W %h:%p gate"
    arguments = (
        f"-C -o ControlPath=/tmp/%h -oConnectionAttempts=100 -o '{proxy}' -o 'StrictHostKeyChecking no' "
        "-o userknownhostsfile=/dev/null"
    )
    (machine,) = read("cp1", ansible=f"[ssh_connection]\n{key} = {arguments}\n").machines
    assert connection.ssh_arguments(machine)[:-2] == ["-C", "-o", proxy]


def test_ssh_is_asked_in_parallel_and_once_for_each_question(read, tmp_path, monkeypatch):
    (tmp_path / "included").write_text("Match host 192.0.2.2\nUser bo\nPort 2202\n")
    read("cp1", ssh=f"Include {tmp_path}/included\nHost cp1\n{BLOCK}")
    workers = "".join(f"w{number} ansible_host=192.0.2.{number}\n" for number in (2, 3))
    arguments = f"ansible_ssh_extra_args=-F {tmp_path}/config"
    (tmp_path / "hosts").write_text(f"[control_plane]\ncp1\n[workers]\n{workers}[all:vars]\n{arguments}\n")
    questions, both_workers, query = [], threading.Barrier(2, timeout=30), ssh_config.query

    def record(command, host):
        questions.append((tuple(command), host))
        if host.startswith("192.") and command.count("-F") == 1:
            both_workers.wait()
        return query(command, host)

    monkeypatch.setattr(ssh_config, "query", record)
    machines = load.load(tmp_path / "hosts", resolve=lambda name: name).machines
    assert [(machine.name, machine.address, machine.ssh_user, machine.ssh_port) for machine in machines] == [
        ("cp1", "192.0.2.7", "ana", 2200),
        ("w2", "192.0.2.2", "bo", 2202),
        ("w3", "192.0.2.3", "root", 22),
    ]
    assert len(questions) == len(set(questions))
