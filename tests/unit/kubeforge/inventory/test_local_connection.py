"""`ansible_connection: local` names this computer, and never stands in for another machine."""

import datetime
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.cli import main
from kubeforge.inventory import load, members, model, this_computer
from kubeforge.providers import provisioning
from kubeforge.remote_state import fetching as remote
from kubeforge.remote_state import lock
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

LOCAL = "[control_plane]\ncp1 ansible_connection=local"
WORKER = "\n[workers]\nw1 ansible_host=10.95.0.21"


@pytest.fixture(autouse=True)
def _computer(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(this_computer, "addresses", lambda: ["10.95.0.11", "10.95.0.12"])


def read(text):
    Path("hosts").write_text(f"{text}\n")
    return load.load(Path("hosts"))


@pytest.mark.parametrize(
    ("variables", "address"),
    [("", "10.95.0.11"), ("ansible_host=localhost", "10.95.0.11"), ("ansible_host=10.95.0.12", "10.95.0.12")],
)
def test_local_machine_has_this_computers_address_and_user(variables, address):
    (machine,) = read(f"{LOCAL} ansible_user=other {variables}").machines
    assert (machine.is_admin_host, machine.address, machine.ssh_user) == (True, address, this_computer.user())


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{LOCAL} ansible_host=10.95.0.99", "this computer does not have its address 10.95.0.99"),
        (f"{LOCAL}\n[workers]\nw1 ansible_connection=local", "only one machine can be local"),
        (
            f"{LOCAL}\n[all:vars]\nkubeforge={{'provider': 'local'}}",
            "that KubeForge creates are reached with ssh",
        ),
        ("[control_plane]\ncp1 ansible_host=10.95.0.11 ansible_connection=winrm", "ssh or local, not winrm"),
    ],
)
def test_local_connection_to_another_machine_is_rejected(text, message):
    with pytest.raises(errors.ConfigError, match=message):
        read(text)


def test_installation_that_down_would_delete_is_rejected(monkeypatch):
    monkeypatch.setattr("sys.prefix", "/opt/kubeforge/venv")
    with pytest.raises(errors.ConfigError, match="KubeForge itself is in /opt/kubeforge"):
        read(LOCAL)


def test_inventory_that_down_would_delete_is_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr(this_computer, "_MACHINE_DIRECTORIES", (str(tmp_path),))
    with pytest.raises(errors.ConfigError, match=r"(?s)the inventory is in .*the state is in "):
        read(LOCAL)


def test_removed_worker_is_not_mistaken_for_this_computer():
    before = read(LOCAL + WORKER)
    member = members.from_machine(before, before.workers[0])
    machine = members.to_machine(member, read(f"{LOCAL}\n[all:vars]\nansible_ssh_private_key_file=/key"))
    assert (machine.is_admin_host, machine.ssh_host, machine.ssh_key) == (False, "10.95.0.21", Path("/key"))


def test_removed_admin_host_is_local_only_on_that_computer(monkeypatch):
    before = read(LOCAL)
    member = members.from_machine(before, before.machines[0])
    after = read("[control_plane]\ncp2 ansible_host=10.95.0.21")
    assert members.to_machine(member, after).is_admin_host
    monkeypatch.setattr(this_computer, "addresses", lambda: ["10.95.0.50"])
    assert not members.to_machine(member, after).is_admin_host


def test_local_connection_of_the_last_run_is_not_remembered(tmp_path):
    state = states.ClusterState(tmp_path / "state")
    states.write_atomic(
        state.ansible_dir / "inventory.yml", "all: {hosts: {cp1: {ansible_connection: local}}}"
    )
    inventory = provisioning.with_connections(read("[control_plane]\ncp1 ansible_host=10.95.0.21"), state)
    assert not inventory.machines[0].is_admin_host


@pytest.mark.parametrize(
    ("hostname", "address", "name"),
    [
        ("Web_1.example.org", "10.95.0.11", "web-1"),
        ("localhost", "fd00:95::11", "node1"),
        ("123", "10.95.0.11", "123"),
    ],
)
def test_init_writes_a_valid_inventory_for_this_computer(monkeypatch, hostname, address, name):
    monkeypatch.setattr("socket.gethostname", lambda: hostname)
    monkeypatch.setattr(this_computer, "addresses", lambda: [address])
    assert main.run(["init", "--this-machine"]) == 0
    (machine,) = load.load(Path("inventory.yml")).machines
    assert (machine.name, machine.address, machine.is_admin_host) == (name, address, True)


def test_kubesprays_local_inventory_is_converted():
    Path("hosts").write_text("[kube_control_plane]\nnode1 ansible_connection=local\n[etcd]\nnode1\n")
    assert main.run(["init", "--from", "kubespray", "hosts"]) == 0
    (machine,) = load.load(Path("inventory.yml")).machines
    assert (machine.is_admin_host, machine.address) == (True, "10.95.0.11")


def test_address_of_the_default_route_comes_first():
    def link(name, *addresses, scope="global"):
        entries = [{"family": "inet6" if ":" in a else "inet", "local": a, "scope": scope} for a in addresses]
        return {"ifname": name, "addr_info": entries}

    links = [link("lo", "127.0.0.1", scope="host"), link("docker0", "172.17.0.1")]
    links += [link("eth0", "fd00::5", "10.0.0.9", "10.0.0.5"), link("eth1", "10.0.1.5")]
    routes = [{"dev": "eth0", "prefsrc": "10.0.0.5"}, {"dev": "eth1"}]
    ordered = this_computer.order_addresses(links, routes)
    assert ordered == ["10.0.0.5", "10.0.0.9", "10.0.1.5", "fd00::5", "172.17.0.1"]


def test_local_commands_stream_and_do_not_see_the_users_environment(tmp_path, monkeypatch):
    monkeypatch.setenv("SECRET", "x")
    machine = model.Machine(name="cp1", address="", groups=(), variables={"ansible_connection": "local"})
    with ssh.connect(machine, tmp_path / "known_hosts") as client:
        output = ssh.run(client, t'cat; echo "bad$SECRET" >&2; exit 3', "a" * 3_000_000)
        with pytest.raises(TimeoutError):
            ssh.run(client, t"sleep 600", timeout=0.05)
    assert (output.code, len(output.stdout), output.stderr) == (3, 3_000_000, "bad\n")


def record(inventory):
    state = states.ClusterState.for_inventory(inventory.path, inventory.settings.name)
    members.record_members(state, inventory)
    return state


def test_local_machine_without_an_address_keeps_the_one_that_it_was_installed_with(monkeypatch):
    record(read(LOCAL))
    monkeypatch.setattr(this_computer, "addresses", lambda: ["10.8.0.2", "10.95.0.11"])
    assert read(LOCAL).machines[0].address == "10.95.0.11"


def test_copy_of_the_state_does_not_make_another_computer_the_local_machine(monkeypatch):
    record(read(LOCAL))
    monkeypatch.setattr(this_computer, "addresses", lambda: ["10.95.0.50"])
    with pytest.raises(errors.ConfigError, match=r"does not have its address 10\.95\.0\.11"):
        read(LOCAL)
    assert read(f"{LOCAL} ansible_host=10.95.0.50").machines[0].address == "10.95.0.50"


def test_fetched_state_reveals_that_another_computer_is_the_local_machine(monkeypatch):
    original = read(LOCAL)
    monkeypatch.setattr(this_computer, "addresses", lambda: ["10.95.0.50"])
    copy = read(LOCAL)
    state = states.ClusterState.for_inventory(copy.path, copy.settings.name)
    monkeypatch.setattr(remote.exchange, "pull_state_if_newer", lambda *_, **__: bool(record(original)))
    with pytest.raises(errors.ConfigError, match=r"does not have its address 10\.95\.0\.11"):
        remote.update_local_state(copy, state, ["cp2"], datetime.datetime.now(datetime.UTC))


def test_local_bash_does_not_read_bashrc(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".bashrc").write_text("echo Welcome\n")
    machine = model.Machine(name="cp1", address="", groups=(), variables={"ansible_connection": "local"})
    with ssh.connect(machine, tmp_path / "known_hosts") as client:
        assert ssh.run(client, lock.command(str(tmp_path / "lock")), "me\n").stdout == "held\n"
