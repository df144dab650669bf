"""Facts about the cluster come from the state and the control plane."""

import json

import msgspec
import pytest

from kubeforge import errors
from kubeforge.inventory import load, members
from kubeforge.preflight import checks, facts, second_addresses, trust
from kubeforge.preflight import inspection as preflight
from kubeforge.state import identity
from kubeforge.state import local as states
from tests.unit.kubeforge.preflight.machine_facts import OUTPUT

ADDRESSES = {"cp1": "10.79.0.11", "w1": "10.79.0.21"}
CLUSTER = identity.Cluster(id="1", name="test", created="", operator="")
DUAL_STACK = {"pod_cidr": "10.244.0.0/16,fd00:244::/56", "service_cidr": "10.96.0.0/12,fd00:96::/112"}


def inventory_with(directory, **settings):
    groups = {"control_plane": "cp1", "workers": "w1"}
    children = {group: {"hosts": {name: {"ansible_host": ADDRESSES[name]}}} for group, name in groups.items()}
    path = directory / "inventory.yml"
    path.write_text(
        json.dumps({"all": {"vars": {"kubeforge": {"name": "test", **settings}}, "children": children}})
    )
    return load.load(path)


def facts_of(name, *lines, second=""):
    machine_file = msgspec.json.encode(identity.machine_identity(CLUSTER, "workers", "0.5.0")).decode()
    text = "\n".join(line for line in OUTPUT.splitlines() if not line.startswith("port="))
    addresses = (
        f"addresses={ADDRESSES[name]} {second}\ninterfaces=eth0,{ADDRESSES[name]}/24,0 eth0,{second}/64,0"
    )
    return facts.parse("\n".join((text, f"identity={machine_file}", addresses, *lines)))


def test_run_limited_to_a_worker_compares_the_settings_with_the_control_plane(tmp_path, monkeypatch):
    found = {name: facts_of(name, "flags=cluster-domain=cluster.local") for name in ADDRESSES}
    monkeypatch.setattr(preflight, "gather_all_facts", lambda *arguments: (found, []))
    inventory = inventory_with(tmp_path, cluster_domain="other.internal")
    with pytest.raises(errors.MachineError) as raised:
        preflight.run(inventory, tmp_path, print, identity.Fingerprint("1"), {"cp1": None})
    assert [problem.partition(",")[0] for problem in raised.value.problems] == [
        "cp1: the cluster runs with cluster_domain: cluster.local"
    ]


def test_former_load_balancer_still_reports_the_virtual_ip(tmp_path):
    inventory, found = (
        inventory_with(tmp_path),
        {"w1": facts_of("w1", "api_vip=10.79.0.5", "api_url=https://a:1")},
    )
    member = members.from_machine(inventory, inventory.find_machine("w1"))
    assert trust.restrict_to_roles(inventory, found, {"w1": member})["w1"].api.vip == ""
    former = msgspec.structs.replace(member, groups=("load_balancer", "workers"))
    api = trust.restrict_to_roles(inventory, found, {"w1": former})["w1"].api
    assert (api.vip, api.url) == ("10.79.0.5", "")


@pytest.mark.parametrize("address", ["fd79::11", "fd00:96::1", "fd00:244::5", "::1", "::"])
def test_joining_machine_cannot_report_a_second_address_that_has_another_use(tmp_path, address):
    found = {"cp1": facts_of("cp1", second="fd79::11"), "w1": facts_of("w1", second=address)}
    problems = list(second_addresses.find_problems(inventory_with(tmp_path, **DUAL_STACK), found, {}))
    assert problems[-1].startswith(f"w1: it reports the second address {address}, which has another use")


@pytest.mark.parametrize(
    "address",
    ["::ffff:a4f:b", "::ffff:a60:1", "::ffff:10.79.0.11", "FD79::11", "fd79:0::11", "fe80::1", "ff02::1"],
)
def test_other_spellings_and_special_addresses_do_not_become_a_second_address(tmp_path, address):
    found = {"cp1": facts_of("cp1", second="fd79::11"), "w1": facts_of("w1", second=address)}
    inventory = checks.with_second_addresses(inventory_with(tmp_path, **DUAL_STACK), found)
    assert inventory.find_machine("w1").second == ""


def test_second_address_is_compared_with_any_spelling_in_the_inventory(tmp_path):
    found = {"cp1": facts_of("cp1", second="fd79::11"), "w1": facts_of("w1", second="fd79::21")}
    inventory = inventory_with(tmp_path, api={"extra_sans": ["FD79:0::0021"]}, **DUAL_STACK)
    (problem,) = second_addresses.find_problems(inventory, found, {})
    assert problem.startswith("w1: it reports the second address fd79::21, which has another use")


def test_second_address_cannot_be_that_of_a_machine_which_is_switched_off(tmp_path):
    inventory, state = inventory_with(tmp_path, **DUAL_STACK), states.ClusterState(tmp_path / "state")
    found = {"cp1": facts_of("cp1", second="fd79::11"), "w1": facts_of("w1")}
    members.record_members(state, checks.with_second_addresses(inventory, found))
    found = {"w1": facts_of("w1", second="fd79::11")}
    (problem,) = second_addresses.find_problems(inventory, found, members.read(state))
    assert problem.startswith("w1: it reports the second address fd79::11, which has another use")


def test_mapped_second_address_that_an_earlier_release_recorded_stops_the_run(tmp_path):
    inventory = inventory_with(tmp_path, **DUAL_STACK)
    member = members.from_machine(inventory, inventory.find_machine("w1"))
    recorded = {"w1": msgspec.structs.replace(member, second="::ffff:a4f:b")}
    found = {"w1": facts_of("w1", second="::ffff:a4f:b")}
    (problem,) = second_addresses.find_problems(inventory, found, recorded)
    assert problem.startswith("w1: its recorded second address ::ffff:a4f:b cannot be a machine's")


def test_second_address_changes_only_with_the_inventory_or_a_recreated_machine(tmp_path):
    inventory, state = inventory_with(tmp_path, **DUAL_STACK), states.ClusterState(tmp_path / "state")
    found = {"cp1": facts_of("cp1", second="fd79::11"), "w1": facts_of("w1", second="fd79::21")}
    members.record_members(state, checks.with_second_addresses(inventory, found))
    assert not list(second_addresses.find_problems(inventory, found, members.read(state)))
    found["w1"] = facts_of("w1", second="fd79::99")
    (problem,) = second_addresses.find_problems(inventory, found, members.read(state))
    assert problem.startswith(
        "w1: no interface has its second address fd79::21 any more; set kubeforge_address"
    )
    members.forget_second_addresses(state, ["w1"])
    assert not list(second_addresses.find_problems(inventory, found, members.read(state)))
    updated = checks.with_second_addresses(inventory, found, members.read(state))
    assert updated.find_machine("w1").second == "fd79::99"


def test_only_workers_cannot_report_an_address_that_clients_use_for_the_api(tmp_path):
    found = {"cp1": facts_of("cp1", second="fd79::11"), "w1": facts_of("w1", second="fd79::21")}
    inventory = inventory_with(tmp_path, api={"extra_sans": ["fd79::11", "fd79::21"]}, **DUAL_STACK)
    (problem,) = second_addresses.find_problems(inventory, found, {})
    assert problem.startswith("w1: it reports the second address fd79::21, which has another use")
