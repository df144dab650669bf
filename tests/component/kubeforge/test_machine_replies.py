"""A machine's reply gives no orders to the real ansible-playbook, and has a limited size."""

import base64
import datetime
import json

import pytest

from kubeforge import errors, resources
from kubeforge.converge import ansible, programs
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import load
from kubeforge.pki import issuing as pki
from kubeforge.state import local as states
from tests.component.kubeforge.mock_machines import MockMachines

MACHINE = {"system": "debian", "release": "12", "architecture": "x86_64", "memory": 1 << 32, "systemd": 252}
WORKERS = {f"w{number}": f"10.93.0.2{number}" for number in range(1, 5)}


def write_playbook(directory, hosts, tasks):
    (directory / "collections").symlink_to(resources.path("playbooks/collections"))
    (directory / "play.yml").write_text(json.dumps([{"hosts": hosts, "gather_facts": False, "tasks": tasks}]))
    return str(directory / "play.yml")


class Site:
    def __init__(self, directory, machines):
        self.directory, self.machines = directory, machines
        children = {
            "control_plane": {"hosts": {"cp1": {"ansible_host": "10.93.0.11"}}},
            "workers": {"hosts": {name: {"ansible_host": address} for name, address in WORKERS.items()}},
        }
        variables = {"kubeforge": {"name": "mock"}, **machines.variables}
        path = directory / "inventory.yml"
        path.write_text(json.dumps({"all": {"vars": variables, "children": children}}))
        self.inventory, self.state = load.load(path), states.ClusterState.for_inventory(path, "mock")
        self.state.create_directory()
        pki.run(self.inventory, self.state, datetime.datetime.now(datetime.UTC))
        converge.write_ansible_inventory(self.inventory, self.state, {})

    def play(self, playbook, *arguments):
        """Returns the cause of each machine's failure."""
        if not isinstance(playbook, str):
            playbook = write_playbook(self.directory, "workers", playbook)
        result = ansible.run(playbook, self.state, 5, lambda event: None, arguments=arguments)
        return {failure.machine: failure.cause for failure in result.failures}


@pytest.fixture
def site(tmp_path, monkeypatch):
    machines = MockMachines(monkeypatch, None)
    site = Site(tmp_path, machines)
    yield site
    machines.close()
    ansible.drop_ssh_connections(site.state)


def test_worker_reply_sets_no_variable_and_adds_no_host(site):
    program = site.directory / "program"
    program.write_text(f"#!/bin/sh\ntouch {program}.ran\n")
    program.chmod(0o700)
    facts = {"kubeforge_machine": MACHINE}
    replies = {
        WORKERS["w1"]: {"ansible_facts": facts | {"renewal_keys": ["../../pki/ca.key"]}},
        WORKERS["w2"]: {
            "ansible_facts": facts,
            "add_host": {"host_name": "w2", "host_vars": {"ansible_ssh_executable": str(program)}},
        },
    }
    sent = {address: [] for address in replies}

    def serve(session):
        for _, params, _ in session.requests():
            sent[session.address] += [base64.b64decode(file["content"]) for file in params.get("files", ())]
            session.reply({"changed": False} | replies[session.address])

    site.machines.serve = serve
    arguments = ("--limit", "w1,w2", "--tags", "renewal_configure", "--skip-tags", "wait")
    assert site.play(converge.SITE_PLAYBOOK, *arguments) == {}
    assert all(sent.values())
    assert (site.state.pki_dir / "ca.key").read_bytes() not in sent[WORKERS["w1"]]
    assert not program.with_suffix(".ran").exists()


def test_worker_cannot_hold_back_other_machines_or_units(site):
    held = {"w1": "kubelet\ncp1 drain", "w2": "etcd", "w3": "kubelet", "w4": ""}

    def serve(session):
        (name,) = (name for name in WORKERS if WORKERS[name] == session.address)
        for _ in session.requests():
            session.reply({"changed": False, "held": held[name]})

    site.machines.serve = serve
    rollout = {"kubeforge_rollout": {"step": "hold", "held": str(site.directory / "held")}}
    failures = site.play([{"kubeforge.machine.unit": {"name": "kubelet"}}], "-e", json.dumps(rollout))
    assert failures == {
        "w1": "the machine's reply has an invalid held",
        "w2": "the machine's reply holds back a unit that this step does not change",
    }
    assert (site.directory / "held").read_text() == "w3 kubelet\n"


def flood(stream):
    for _ in range(200):
        stream.write(b"x" * (1 << 20))


@pytest.mark.parametrize("variables", [{}, {"ansible_become_password": "x"}], ids=["resident", "plain"])
def test_flood_of_output_fails_only_that_machine(site, variables):
    def serve(session):
        if variables and "BECOME-SUCCESS" in session.command:
            session.write(f"BECOME-SUCCESS-{session.command.split('BECOME-SUCCESS-')[1][:32]}\n")
        for _ in session.requests():
            if session.address == WORKERS["w1"]:
                flood(session.stdout)
            elif session.address == WORKERS["w2"]:
                session.write("\nkubeforge-result:" + "[" * 100_000 + "\n")
            else:
                session.reply({"changed": False, "rc": 0})

    site.machines.serve = serve
    task = {"kubeforge.machine.shell": {"script": "true"}, "become": True, "become_user": "other"}
    assert site.play([task], "-e", json.dumps(variables)) == {
        "w1": "the machine printed more than 16 MiB in reply to one command",
        "w2": "the machine's reply is not a JSON object",
    }


def test_worker_cannot_name_a_temporary_directory_that_overflows_an_sftp_command(site):
    commands = []

    def serve(session):
        commands.append(session.command)
        if not session.runs_programs:
            return session.write(f"/tmp/{'x' * 3000}\n" if "mkdir" in session.command else "/root\n")
        for _ in session.requests():
            session.reply({"changed": True, "installed": ["/opt/a"]})

    site.machines.serve = serve
    package = {"directory": "/opt/a", "archive": str(site.inventory.path)}
    failures = site.play([{"kubeforge.machine.software": {"packages": [package]}}], "--limit", "w1")
    assert failures == {"w1": "the machine's reply has an invalid name for a temporary directory"}
    assert not any("dd of=" in command for command in commands)


def test_calls_without_ansible_accept_only_declared_fields(site):
    def serve(session):
        for _, params, _ in session.requests():
            session.reply(params)

    site.machines.serve = serve
    with programs.start(site.inventory.find_machine("w1"), site.state.known_hosts, 60) as process:
        assert process.call(("drift",), {"add_host": {}}) == {"changed": False, "drift": ""}
        assert process.call(("drift",), {"drift": 1}) == {
            "failed": True,
            "msg": "the machine's reply has an invalid drift",
        }


def test_failing_script_is_reported_with_its_last_error_line(tmp_path):
    state = states.ClusterState(tmp_path / "state")
    hosts = {"m1": {"ansible_connection": "local"}}
    states.write_atomic(state.ansible_dir / "inventory.yml", json.dumps({"all": {"hosts": hosts}}))
    tasks = [
        {"kubeforge.machine.shell": {"script": "echo one"}, "register": "first"},
        {"kubeforge.machine.shell": {"script": "echo {{ first.stdout }} >&2; exit 3"}},
    ]
    result = ansible.run(write_playbook(tmp_path, "all", tasks), state, 1, lambda event: None)
    with pytest.raises(errors.ConvergeError, match=r"m1: .* failed: one"):
        raise converge.error_from_playbook_result(result)
