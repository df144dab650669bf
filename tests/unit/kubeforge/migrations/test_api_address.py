"""What machines get in each step of a change of the API's address."""

import socket
import subprocess

import jinja2
import pytest

from kubeforge import errors
from kubeforge.config import api_endpoint
from kubeforge.inventory import api_listeners, members
from kubeforge.inventory.features import table as features
from kubeforge.migrations import api_address, interface, kinds, schedule
from kubeforge.pki import apiserver_sans, kubeconfig
from kubeforge.preflight import api_address as api_facts
from kubeforge.preflight import facts, port_conflicts
from kubeforge.ssh import shell
from kubeforge.state import local as states
from tests.support.manual_names import ROOT
from tests.unit.kubeforge.migrations.sites import load_inventory

KIND = kinds.KINDS["api"]


def change_to(inventory, url, vip=""):
    return interface.Change(kind="api", old=api_endpoint.to_values(url, vip, ""), new=KIND.wanted(inventory))


def step_inventories(inventory, url, vip=""):
    return [
        step.inventory(inventory) for step in schedule.all_steps([change_to(inventory, url, vip)], inventory)
    ]


def listeners(inventory):
    return [api_listeners.haproxy_addresses(inventory, machine) for machine in inventory.load_balancer[:1]]


def machine_facts(tmp_path, url, vip="", addresses=""):
    """Runs the script on files as the roles write them."""
    (tmp_path / "kubernetes").mkdir(exist_ok=True)
    text = kubeconfig.render(cluster="c", server=url, ca=b"", user="u", pair=None, file="/f")
    (tmp_path / "kubernetes/kubelet.conf").write_text(text)
    if vip:
        (tmp_path / "keepalived").mkdir(exist_ok=True)
        template = jinja2.Template(
            (ROOT / "roles/keepalived/templates/keepalived.conf.j2").read_text(), trim_blocks=True
        )
        variables = {
            "keepalived_virtual_address": vip,
            "keepalived_prefix": 32,
            "__keepalived_interface": "eth1",
            "keepalived_extra_addresses": [{"address": "10.88.0.200", "interface": "eth2"}],
        }
        (tmp_path / "keepalived/keepalived.conf").write_text(template.render(variables))
    script = shell.render(api_facts.SCRIPT).replace("/etc/", f"{tmp_path}/")
    return facts.parse(
        subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout + addresses
    )


@pytest.mark.parametrize(
    ("url", "vip"), [("https://10.88.0.8:8443", "10.88.0.8"), ("https://[fd00::8]:443", "fd00::8")]
)
def test_running_address_is_read_from_the_machines(tmp_path, url, vip) -> None:
    found = machine_facts(tmp_path, url, vip, "link_address=eth0 10.88.0.11/24\n")
    assert KIND.running(load_inventory(tmp_path), {"cp1": found}) == api_endpoint.to_values(url, vip, "eth1")


def test_unchanged_address_needs_no_migration(tmp_path) -> None:
    inventory = load_inventory(tmp_path)
    found = machine_facts(tmp_path, "https://10.88.0.9:6443", "10.88.0.9")
    assert KIND.running(inventory, {"cp1": found}) == KIND.wanted(inventory)


def test_limit_to_machines_without_the_virtual_ip_needs_no_migration(tmp_path) -> None:
    inventory = load_inventory(tmp_path)
    found = machine_facts(tmp_path, "https://10.88.0.9:6443")
    assert KIND.running(inventory, {"w1": found}) == KIND.wanted(inventory)


@pytest.mark.parametrize("api", [{"vip": "10.88.0.9"}, {"host": "10.88.0.9"}], ids=str)
def test_configuration_that_an_earlier_release_left_behind_needs_no_migration(tmp_path, api) -> None:
    inventory = load_inventory(tmp_path, load_balancers=1, api=api)
    members = {"lb1": machine_facts(tmp_path, "https://10.88.0.9:6443", api.get("vip", ""))}
    members = {"cp1": machine_facts(tmp_path, "https://10.88.0.9:6443", "10.88.0.8")} | members
    assert KIND.running(inventory, members) == KIND.wanted(inventory)


def test_virtual_ip_that_clients_use_is_the_old_one(tmp_path) -> None:
    url = "https://10.88.0.7:6443"
    found = {name: machine_facts(tmp_path, url, f"10.88.0.{n}") for name, n in (("cp1", 8), ("lb1", 7))}
    assert KIND.running(load_inventory(tmp_path, load_balancers=1), found)["api.vip"] == "10.88.0.7"


@pytest.mark.parametrize(("vip", "takes_steps"), [("127.0.0.1", True), ("10.88.0.8", False)])
def test_virtual_ip_that_no_client_uses_is_removed_in_one_rollout(tmp_path, vip, takes_steps) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        inventory = load_inventory(tmp_path, api={"host": "localhost", "port": server.getsockname()[1]})
        change = change_to(inventory, inventory.api_url, vip)
        assert KIND.takes_steps(change, inventory, states.ClusterState(tmp_path / "state")) == takes_steps


def test_new_port_of_the_api_servers_themselves_takes_one_rollout(tmp_path) -> None:
    flags = {"kube-apiserver": {"secure-port": "8443"}}
    api = {"host": "localhost", "port": 8443}
    inventory = load_inventory(tmp_path, control_planes=1, api=api, component_flags=flags)
    with socket.create_server(("127.0.0.1", 0)) as server:
        change = change_to(inventory, f"https://localhost:{server.getsockname()[1]}")
        assert not KIND.takes_steps(change, inventory, states.ClusterState(tmp_path / "state"))


def test_both_addresses_are_served_until_clients_have_moved(tmp_path) -> None:
    steps = step_inventories(load_inventory(tmp_path), "https://10.88.0.8:8443", "10.88.0.8")
    old, new = ("10.88.0.8", 8443), ("10.88.0.9", 6443)
    assert [step.api_url for step in steps] == ["https://10.88.0.8:8443", *["https://10.88.0.9:6443"] * 2]
    assert [listeners(step) for step in steps] == [[[old, new]], [[new, old]], [[new]]]
    names = [{old[0], new[0]} & set(apiserver_sans.sans_for_cluster(step)) for step in steps]
    assert names == [{old[0], new[0]}, {old[0], new[0]}, {new[0]}]
    haproxy = next(feature for feature in features.FEATURES if feature.name == "haproxy")
    assert [{port for entry in haproxy.traffic(step) for port in entry.protocols} for step in steps[1:]] == [
        {"tcp 8443", "tcp 6443"},
        {"tcp 6443"},
    ]


def test_virtual_ip_is_added_before_clients_use_it(tmp_path) -> None:
    add, move, remove = step_inventories(load_inventory(tmp_path), "https://10.88.0.11:6443")
    assert add.api_url == "https://10.88.0.11:6443" and listeners(add) == [[("10.88.0.9", 6443)]]
    assert [api_listeners.clients_bypass_load_balancers(step) for step in (add, move, remove)] == [
        True,
        True,
        False,
    ]


@pytest.mark.parametrize("control_planes", [1, 3])
def test_api_server_takes_all_addresses_only_after_haproxy_has_stopped(tmp_path, control_planes) -> None:
    inventory = load_inventory(tmp_path, control_planes=control_planes, api={"host": "10.88.0.11"})
    steps = step_inventories(inventory, "https://10.88.0.9:6443", "10.88.0.9")
    assert [listeners(step) for step in steps] == [[[("10.88.0.9", 6443)]]] * 2 + [[]]
    haproxy = [facts.Listener(6443, "haproxy.service", "haproxy", "10.88.0.9")]

    def conflicts(step):
        wanted = port_conflicts.required_bindings(step, step.control_plane[0])
        return bool(list(port_conflicts.describe_port_conflicts(wanted, haproxy)))

    assert [conflicts(step) for step in (*steps, inventory)] == [False, False, False, True]


def test_address_that_reached_the_api_servers_directly_keeps_working(tmp_path) -> None:
    """With kube-vip, the API server itself listens on the address, until it has to make way for HAProxy."""
    steps = step_inventories(load_inventory(tmp_path), "https://10.88.0.8:6443")
    both = {("10.88.0.8", 6443), ("127.0.0.1", 6443), ("10.88.0.9", 6443)}
    assert [set(listeners(step)[0]) for step in steps] == [both, both, {("10.88.0.9", 6443)}]


def test_dedicated_load_balancers_bind_each_port_once(tmp_path) -> None:
    inventory = load_inventory(tmp_path, load_balancers=2)
    assert listeners(step_inventories(inventory, "https://10.88.0.8:6443", "10.88.0.8")[0]) == [[("", 6443)]]


def test_address_that_something_else_holds_is_refused(tmp_path) -> None:
    inventory = load_inventory(tmp_path)
    found = machine_facts(tmp_path, "https://10.88.0.9:8443", addresses="link_address=eth0 10.88.0.9/32\n")
    change = change_to(inventory, "https://10.88.0.9:8443")
    (problem,) = KIND.problems(change, inventory, states.ClusterState(tmp_path), {"cp1": found})
    assert "first move the API to an unused api.vip" in problem


def test_only_an_address_that_keeps_working_is_moved_in_steps(tmp_path) -> None:
    inventory, state = load_inventory(tmp_path), states.ClusterState(tmp_path / "state")
    with socket.create_server(("127.0.0.1", 0)) as server:
        change = change_to(inventory, f"https://127.0.0.1:{server.getsockname()[1]}")
        assert KIND.takes_steps(change, inventory, state)
        members.record_members(state, load_inventory(tmp_path, load_balancers=1))
        assert not KIND.takes_steps(change, inventory, state)
    assert not KIND.takes_steps(change, inventory, states.ClusterState(tmp_path / "other"))


def test_old_virtual_ip_stays_while_the_name_leads_to_it(tmp_path) -> None:
    old, new = (
        api_endpoint.to_values("https://localhost:6443", vip, "") for vip in ("127.0.0.1", "10.88.0.9")
    )
    change = interface.Change(kind="api", old=old, new=new)
    _, move, _ = api_address.ApiAddress().steps(change, load_inventory(tmp_path))
    with pytest.raises(errors.VerifyError, match=r"still leads to the old virtual IP 127\.0\.0\.1"):
        move.after(interface.Run(change=change, inventory=None, state=None, reporter=None, roll_out=None))
