"""The machine firewall on a node between its pods and a cloud, all in network namespaces."""

import contextlib
import datetime
from collections.abc import Iterator
from pathlib import Path

import jinja2
import msgspec
import pytest
import yaml

from kubeforge import progress
from kubeforge.change.step import Context
from kubeforge.commands import role_preview
from kubeforge.config import network_plugins
from kubeforge.converge import events, firewall
from kubeforge.inventory import load
from kubeforge.preflight import facts
from kubeforge.preflight import inspection as preflight
from kubeforge.state import local as states
from tests.component.kubeforge.firewall_machines import (
    ELSEWHERE,
    METADATA,
    PODS,
    PODS_IPV6,
    ROLE,
    Machines,
    reachable_addresses,
)
from tests.component.netns import Namespaces, query_server
from tests.support.ssh_server import SshServer
from tests.support.steps import run_step
from tests.support.ufw import stock_ufw
from tests.support.waiting import eventually


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    instance = Namespaces()
    try:
        yield Machines(instance, tmp_path)
    finally:
        instance.close()


def test_firewall_blocks_the_metadata_service_for_pods(machines: Machines) -> None:
    # Interfaces take a moment until they have IPv6.
    eventually(lambda: reachable_addresses(machines.pod, *METADATA) == [*METADATA], "the pod reaches all")
    for _ in range(2):  # as after a restart of the unit
        machines.firewall("start", base_firewall_without_metadata=f"{PODS},{PODS_IPV6}")
    assert reachable_addresses(machines.pod, *METADATA, *ELSEWHERE) == [*ELSEWHERE]
    assert reachable_addresses(machines.pod, *METADATA, port=53) == [*METADATA]
    assert reachable_addresses(machines.node, *METADATA) == [*METADATA]
    machines.firewall("remove")
    assert reachable_addresses(machines.pod, *METADATA) == [*METADATA]


def test_firewall_forwards_pod_traffic_despite_a_drop_policy(machines: Machines) -> None:
    eventually(lambda: reachable_addresses(machines.pod, *ELSEWHERE) == [*ELSEWHERE], "the pod reaches both")
    for program in ("iptables", "ip6tables"):
        machines.node.exec(program, "-P", "FORWARD", "DROP")
    assert reachable_addresses(machines.pod, *ELSEWHERE) == []
    machines.firewall("start")
    assert reachable_addresses(machines.pod, *ELSEWHERE) == [*ELSEWHERE]
    machines.firewall("remove")
    assert reachable_addresses(machines.pod, *ELSEWHERE) == []
    assert "KUBEFORGE" not in machines.node.exec("iptables", "-S")


def test_firewall_rules_are_restored_after_a_flush(machines: Machines) -> None:
    def rules() -> list[str]:
        return sorted(machines.node.exec("nft", "--stateless", "list", "ruleset").splitlines())

    machines.firewall("start", base_firewall_without_metadata=f"{PODS},{PODS_IPV6}")
    before = rules()
    with machines.watching():
        for damage in (
            "nft flush ruleset",
            "nft flush table inet kubeforge-metadata",
            "ip6tables -F",
            "iptables -F KUBEFORGE-INPUT",
        ):
            machines.node.exec(*damage.split())
            eventually(lambda: rules() == before, f"the rules after {damage}")


_REJECT = "-p tcp -j REJECT --reject-with tcp-reset"


@pytest.mark.parametrize(
    "default",
    [
        pytest.param(["-P INPUT DROP"], id="policy"),
        pytest.param(
            [
                *("-P INPUT DROP", "-N not-local", "-A INPUT -j not-local"),
                *("-A not-local -m addrtype --dst-type LOCAL -j RETURN", "-A not-local -j DROP"),
            ],
            id="like-ufw",
        ),
        pytest.param(["-A INPUT -m comment --comment rest -j REJECT"], id="last-rule"),
        pytest.param(
            ["-N own", "-A own ! -i lo -j DROP", "-A INPUT -j own", "-A FORWARD -j own"], id="own-chain"
        ),
    ],
)
def test_firewall_opens_only_the_needed_ports_and_is_removed_without_a_trace(machines, default):
    machines.iptables(*default)
    before = machines.node.exec("iptables", "-S")
    machines.firewall("start")
    assert (machines.open_ports(machines.cloud), machines.open_ports(machines.pod)) == ([6443], [6443, 10250])
    machines.firewall("remove")
    assert machines.node.exec("iptables", "-S") == before


def test_administrators_firewall_rules_take_precedence_also_when_added_later(machines):
    machines.iptables(f"-A INPUT -s 198.51.100.2 {_REJECT}")
    machines.firewall("start")
    assert machines.open_ports(machines.cloud) == []
    with machines.watching():
        machines.iptables(f"-A INPUT -s {PODS} {_REJECT}")
        eventually(lambda: machines.open_ports(machines.pod) == [], "the new rule applies")


def test_firewall_keeps_api_port_restricted_to_administrators_allowed_sources(machines):
    machines.iptables("-A INPUT -s 203.0.113.0/24 -p tcp --dport 6443 -j ACCEPT", "-A INPUT -j REJECT")
    machines.firewall("start")
    assert (machines.open_ports(machines.cloud), machines.open_ports(machines.pod)) == ([], [6443, 10250])


def public_families(machines: Machines) -> list[str]:
    """Returns the programs in which our rules open the API port to everyone."""
    return [
        program
        for program in ("iptables", "ip6tables")
        if "-A KUBEFORGE-INPUT -p tcp -m tcp --dport 6443 -j ACCEPT" in machines.node.exec(program, "-S")
    ]


def deny_by_default(machines: Machines) -> None:
    for program in ("iptables", "ip6tables"):
        machines.node.exec(program, "-A", "INPUT", "-p", "ipv6-icmp", "-j", "ACCEPT")
        machines.node.exec(program, "-A", "INPUT", "-j", "REJECT")


_OFFICE = "-s 203.0.113.0/24"
_RESTRICTIONS = (
    [f"-A INPUT {_OFFICE} -p tcp --dport 6440:6449 -j ACCEPT"],
    [f"-A INPUT {_OFFICE} -p tcp -m multiport --dports 22,6000:7000 -j ACCEPT"],
    [f"-A INPUT {_OFFICE} -p tcp -m multiport --ports 6443 -j ACCEPT"],
    [f"-A INPUT {_OFFICE} -p tcp ! --dport 22 -j ACCEPT"],
    [f"-A INPUT {_OFFICE} -j ACCEPT"],
    [f"-A INPUT {_OFFICE} -j RETURN"],
    ["-A INPUT -i wg0 -j ACCEPT"],
    ["-A INPUT ! -i eth0 -j ACCEPT"],
    ["-A INPUT -m iprange --src-range 203.0.113.1-203.0.113.9 -j ACCEPT"],
    ["-N office", "-A office -j ACCEPT", f"-A INPUT {_OFFICE} -g office"],
    ["-N api", f"-A api {_OFFICE} -j ACCEPT", "-A INPUT -p tcp --dport 6443 -j api"],
    ["-N api", f"-A api ! {_OFFICE} -j RETURN", "-A api -j ACCEPT", "-A INPUT -j api"],
    ["-N api", f"-A api {_OFFICE} -j RETURN", f"-A api {_REJECT}", "-A INPUT -p tcp --dport 6443 -j api"],
    [f"-A INPUT ! {_OFFICE} {_REJECT}"],
    ["-N KUBE-API", f"-A KUBE-API {_OFFICE} -j ACCEPT", "-A INPUT -p tcp --dport 6443 -j KUBE-API"],
)


def test_api_port_is_public_in_neither_ip_family_if_any_rule_may_restrict_it(machines):
    for rules in _RESTRICTIONS:
        machines.node.exec("nft", "flush", "ruleset")
        machines.iptables(*rules)
        deny_by_default(machines)
        assert "6443/tcp is open only to" in machines.firewall("start"), rules
        assert public_families(machines) == [], rules
        assert reachable_addresses(machines.cloud, "198.51.100.1", "fd00:9::1", port=6443) == [], rules


def test_ipv6_rule_restricts_the_api_port_for_ipv4_when_added_later(machines):
    deny_by_default(machines)
    machines.firewall("start")
    with machines.watching():
        machines.node.exec("ip6tables", "-I", "INPUT", "-s", "2001:db8::/32", "-j", "ACCEPT")
        eventually(lambda: public_families(machines) == [], "the port is restricted")
    assert machines.open_ports(machines.pod) == [6443, 10250]


def test_api_port_stays_public_beside_rules_that_cannot_restrict_it(machines):
    machines.iptables(
        "-A INPUT -i lo -j ACCEPT",
        "-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
        "-A INPUT -m state --state INVALID -j DROP",
        "-A INPUT -p tcp ! --syn -j ACCEPT",
        "-A INPUT -p tcp --sport 443 -j ACCEPT",
        f"-A INPUT {_OFFICE} -p udp -j ACCEPT",
        f"-A INPUT {_OFFICE} -p tcp -m multiport --dports 22,6444:7000 -j ACCEPT",
        "-A INPUT -s 192.0.2.66 -j DROP",
        "-N f2b-recidive",
        "-A f2b-recidive -s 192.0.2.67 -j REJECT",
        "-A f2b-recidive -j RETURN",
        "-A INPUT -p tcp -j f2b-recidive",
        "-N KUBE-NODEPORTS",
        "-A KUBE-NODEPORTS -m mark --mark 0x4000/0x4000 -j ACCEPT",
        "-A INPUT -j KUBE-NODEPORTS",
    )
    deny_by_default(machines)
    assert machines.firewall("check") == machines.firewall("start") == ""
    assert public_families(machines) == ["iptables", "ip6tables"]


def test_firewall_check_names_the_restricting_rule_and_changes_nothing(machines):
    machines.iptables(f"-A INPUT {_OFFICE} -j ACCEPT")
    assert machines.firewall("check") == "", "a firewall that accepts everything locks nobody out"
    machines.iptables("-P INPUT DROP")
    before = machines.node.exec("iptables", "-S")
    assert f"iptables -A INPUT {_OFFICE} -j ACCEPT" in machines.firewall("check")
    assert machines.node.exec("iptables", "-S") == before


@pytest.mark.parametrize(
    "chain",
    [
        "type filter hook input priority 0; policy drop; ct state established,related accept",
        "type filter hook input priority 10; policy drop",
        "ip saddr 203.0.113.1 accept",
    ],
    ids=["native-rules", "other-priority", "no-hook"],
)
def test_native_nftables_filter_table_is_left_alone(machines, chain):
    machines.node.exec("nft", f"table ip filter {{ chain INPUT {{ {chain}; }}; }}")
    before = machines.node.exec("nft", "list", "table", "ip", "filter")
    assert "table ip filter" in machines.firewall("start")
    assert machines.node.exec("nft", "list", "table", "ip", "filter") == before
    assert "--dport 6443 -j ACCEPT" not in machines.node.exec("ip6tables", "-S")
    machines.firewall("remove")


@pytest.mark.parametrize(
    "rule",
    ["ip saddr { 203.0.113.1, 203.0.113.7 } accept", "ct state established,related accept"],
    ids=["misread", "unreadable"],
)
def test_public_ports_close_when_iptables_can_no_longer_read_the_table(machines, rule):
    deny_by_default(machines)
    machines.firewall("start")
    machines.node.exec("nft", f"insert rule ip filter INPUT {rule}")
    machines.firewall("start")
    assert (machines.open_ports(machines.cloud), machines.open_ports(machines.pod)) == ([], [6443, 10250])
    machines.firewall("remove")
    assert "KUBEFORGE" not in machines.node.exec("nft", "list", "ruleset")


def role_variables(directory: Path, plugin: str) -> dict[str, object]:
    """Return the firewall variables of a node with this CNI plugin, as the playbooks compute them."""
    settings = {"name": "c", "pod_cidr": "10.244.0.0/16", "network": {"plugin": plugin, "mode": "vxlan"}}
    groups = {"control_plane": {"hosts": {"m1": {"ansible_host": "198.51.100.1"}}}}
    path = directory / "inventory.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}, "children": groups}}))
    inventory = load.load(path)
    template = yaml.safe_load((ROLE.parents[1] / "playbooks/group_vars/all.yml").read_text())
    pods = jinja2.Template(template["base_firewall_pods"]).render(
        network_plugins.ansible_variables(inventory.settings),
        kubeforge_pod_networks=jinja2.Template(template["kubeforge_pod_networks"]).render(
            kubeforge_pod_cidr=settings["pod_cidr"]
        ),
        kubeforge_manage_firewall=True,
        inventory_hostname="m1",
        groups={"cluster": ["m1"]},
    )
    rules = firewall.machine_firewall_rules(inventory, inventory.machines[0])
    return {
        "base_firewall_pods": pods,
        "base_firewall_rules": msgspec.to_builtins(list(rules)),
        "base_firewall_groups": {"machines": ["198.51.100.2"], "pods": [settings["pod_cidr"]]},
    }


@pytest.mark.parametrize("plugin", ["kubeforge", "flannel", "calico", "cilium", "none"])
def test_pod_traffic_of_every_cni_plugin_passes_stock_ufw(machines, tmp_path, plugin):
    stock_ufw(machines.node, tmp_path)("--force enable")
    machines.firewall("start", **role_variables(tmp_path, plugin))
    for space, peer, own, remote in (
        (machines.node, "198.51.100.2", "10.244.0.1", "10.244.0.2"),
        (machines.cloud, "198.51.100.1", "10.244.0.2", "10.244.0.1"),
    ):
        space.ip(
            f"link add tunnel type vxlan id 1 remote {peer} dstport 8472",
            f"addr add {own} peer {remote} dev tunnel",
            "link set tunnel up",
        )
    machines.cloud.ip(f"route replace {PODS} via 10.244.0.1")
    assert machines.pod.call(lambda: query_server("10.244.0.2", 80)) == ["cloud", "10.244.1.5"]


def test_calico_keeps_its_network_policies_and_the_end_of_the_forward_chain(machines, tmp_path):
    last_rules = [
        "-A FORWARD -m comment --comment cali:b -m mark --mark 0x10000/0x10000 -j ACCEPT",
        "-A FORWARD -m comment --comment cali:c -j MARK --set-xmark 0x10000/0x10000",
    ]
    machines.iptables(
        *("-P FORWARD DROP", "-N cali-FORWARD", "-A FORWARD -m comment --comment cali:a -j cali-FORWARD"),
        *(f"-A cali-FORWARD -p tcp --dport 53 {_REJECT.removeprefix('-p tcp')}", *last_rules),
    )
    machines.firewall("start", **role_variables(tmp_path, "calico"))
    # Calico would move its rules back to the end, and the two programs would never agree.
    assert machines.node.exec("iptables", "-S", "FORWARD").replace('"', "").splitlines()[-2:] == last_rules
    assert machines.pod.call(lambda: query_server("192.0.2.1", 80))[0] == "cloud"
    assert reachable_addresses(machines.pod, "192.0.2.1", port=53) == []


def test_ufw_rule_for_one_source_restricts_the_api_port(machines, tmp_path):
    ufw = stock_ufw(machines.node, tmp_path)
    ufw("limit 22/tcp")
    ufw("--force enable")
    assert machines.firewall("start") == ""
    assert public_families(machines) == ["iptables", "ip6tables"]
    assert reachable_addresses(machines.cloud, "198.51.100.1", port=6443)
    ufw("allow from 203.0.113.7")
    assert "ufw-user-input -s 203.0.113.7/32" in machines.firewall("start")
    assert reachable_addresses(machines.cloud, "198.51.100.1", "fd00:9::1", port=6443) == []
    assert machines.open_ports(machines.pod) == [22, 6443, 10250]
    ufw("allow 6443/tcp")
    assert machines.firewall("start") == "", "the administrator has followed the warning"
    assert reachable_addresses(machines.cloud, "198.51.100.1", port=6443)


def test_blocking_spoofed_sources_does_not_restrict_the_api_port(machines):
    machines.iptables("-A INPUT -s 100.64.0.0/10 ! -i vpn0 -j DROP")
    deny_by_default(machines)
    assert machines.firewall("start") == ""
    assert public_families(machines) == ["iptables", "ip6tables"]


def test_up_warns_about_a_lockout_on_machines_that_it_installs_or_upgrades(machines, tmp_path, monkeypatch):
    machines.iptables(f"-A INPUT {_OFFICE} -j ACCEPT", "-P INPUT DROP")
    inventory = load.load(ROLE.parents[1] / "inventories/single.yml")
    notes: list[str] = []
    reporter = progress.SilentReporter()
    monkeypatch.setattr(reporter, "note", notes.append)
    with contextlib.closing(SshServer({}, login=f"ip netns exec {machines.node.name} {{}}")) as server:
        variables = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
        machine = msgspec.structs.replace(inventory.machines[0], address="10.9.0.1", variables=variables)
        settings = msgspec.structs.replace(inventory.settings, provider="none")
        inventory = msgspec.structs.replace(inventory, machines=(machine,), settings=settings)
        monkeypatch.setattr(preflight, "run", lambda *_: {machine.name: facts.Facts()})
        state = states.ClusterState(tmp_path / "state")
        state.create_directory()
        context = Context(state=state, reporter=reporter, now=datetime.datetime.now(datetime.UTC))
        run_step("preflight", context, inventory)
    assert notes and notes[0].startswith(f"warning: {machine.name}: 6443/tcp is open only to")


def test_plan_warns_about_a_lockout_through_ssh(machines, tmp_path):
    machines.iptables(f"-A INPUT {_OFFICE} -j ACCEPT", "-P INPUT DROP")
    inventory = load.load(ROLE.parents[1] / "inventories/single.yml")
    with contextlib.closing(SshServer({}, login=f"ip netns exec {machines.node.name} {{}}")) as server:
        variables = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
        machine = msgspec.structs.replace(inventory.machines[0], variables=variables)
        inventory = msgspec.structs.replace(inventory, machines=(machine,))
        risk, *_ = role_preview._firewall_items(
            inventory, states.ClusterState(tmp_path), machine, {firewall.PROGRAM_PATH}, events.Diff()
        )
    assert risk.kind == "risk" and risk.text.startswith("6443/tcp is open only to") and _OFFICE in risk.text


def test_unmanaged_firewall_is_not_changed(machines):
    machines.firewall("start", base_firewall_rules=[], base_firewall_pods="")
    assert machines.node.exec("nft", "list", "ruleset") == ""


def test_legacy_firewall_role_variables_still_open_ports(machines):
    machines.iptables("-A INPUT -j REJECT")
    released = {"base_firewall_sources": [PODS], "base_firewall_port": 6443}
    machines.firewall("start", base_firewall_rules=[], base_firewall_groups={}, **released)
    assert (machines.open_ports(machines.cloud), machines.open_ports(machines.pod)) == (
        [6443],
        [22, 6443, 10250],
    )


def explanation(machines: Machines) -> str:
    rules = [{"protocol": "tcp", "ports": "6443", "sources": [], "public": True}]
    return machines.firewall(
        "explain", base_firewall_rules=rules, base_firewall_groups={"machines": ["198.51.100.1"]}
    )


@pytest.mark.parametrize("rule", ["allow in on tailscale0", "deny 6443", "deny 6443/tcp", "reject 6443/tcp"])
def test_ufw_is_named_with_a_command_that_opens_the_port(machines, tmp_path, rule):
    ufw = stock_ufw(machines.node, tmp_path)
    ufw("--force enable")
    assert "ufw closes 6443/tcp (no rule allows it)" in explanation(machines)
    machines.firewall("start")
    assert explanation(machines) == ""
    ufw(rule)
    warning, text = machines.firewall("start"), explanation(machines)
    command = text.strip().rpartition("run: ")[2]
    assert text.startswith("ufw closes 6443/tcp") and "ufw-user-input" in text and command in warning
    assert machines.open_ports(machines.cloud) == []
    ufw(command.removeprefix("ufw "))
    assert machines.open_ports(machines.cloud) == [6443]
    assert machines.firewall("start") == explanation(machines) == ""


_DROPPING = "type filter hook input priority 0; policy drop; ct state established,related accept"


@pytest.mark.parametrize(
    ("firewall", "script"),
    [
        (
            "nftables",
            f"nft 'table inet mine {{ chain incoming {{ {_DROPPING}; tcp dport {{ 22, 80 }} accept; }}; }}'",
        ),
        ("nftables", f"nft 'table ip filter {{ chain INPUT {{ {_DROPPING}; iifname wg0 accept; }}; }}'"),
        (
            "nftables",
            "nft 'table ip mine { chain incoming { type filter hook input priority 0; counter reject; }; }'",
        ),
        ("iptables", f"iptables -A INPUT {_OFFICE} -j ACCEPT; iptables -P INPUT DROP"),
        ("iptables", "iptables -A INPUT -p tcp --dport 6443 -j REJECT"),
    ],
)
def test_other_firewalls_are_named_with_a_command_that_opens_the_port(machines, firewall, script):
    machines.node.exec("sh", "-ec", script)
    warning, text = machines.firewall("start"), explanation(machines)
    command = text.strip().rpartition("run: ")[2]
    assert text.startswith(f"{firewall} closes 6443/tcp") and command in warning
    assert 6443 not in machines.open_ports(machines.cloud)
    machines.node.exec("sh", "-ec", command)
    assert 6443 in machines.open_ports(machines.cloud) and explanation(machines) == ""


def test_nftables_table_that_accepts_the_port_in_another_chain_is_not_blamed(machines):
    services = 'chain services { tcp dport { 22, 6440-6449 } ct state new counter accept comment "k8s"; }'
    machines.node.exec(
        "nft", f"table inet mine {{ {services}; chain incoming {{ {_DROPPING}; jump services; }}; }}"
    )
    assert machines.firewall("start") == explanation(machines) == ""
