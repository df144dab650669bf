"""Which cloud machines a settings change keeps, adds or removes, and what a running cluster rejects."""

import ipaddress
from typing import Any

import msgspec
import pytest

from kubeforge.config import cloud, cloud_layout
from kubeforge.providers.stacks import immutable_settings

REGION = "eu-central-1"
AWS = cloud_layout.effective_zones("aws", cloud.CloudSettings(region=REGION))


def settings(*pools: cloud.NodePool, **extra: Any) -> cloud.CloudSettings:
    return cloud.CloudSettings(region=REGION, pools=pools, **extra)


def machine(planned: cloud_layout.PlannedMachine) -> cloud.CloudMachine:
    return msgspec.convert(
        {**planned.to_machine_fields, "address": "10.80.128.4", "zone": AWS[planned.zone]}, cloud.CloudMachine
    )


def stack_outputs(before: cloud.CloudSettings) -> cloud.CloudOutputs:
    """The outputs of a stack created from these settings."""
    machines = tuple(map(machine, cloud_layout.plan_machines("aws", before)))
    return cloud.CloudOutputs(machines=machines, api_host="api", ssh_user="admin", zones=AWS)


def plan_worker_changes(
    before: cloud.CloudSettings, now: cloud.CloudSettings
) -> tuple[dict[str, str], dict[str, str]]:
    """The zones of the desired workers, and why other machines are removed."""
    existing = stack_outputs(before).machines
    desired = {
        item.name: AWS[item.zone][-1]
        for item in cloud_layout.plan_machines("aws", now, existing)
        if item.group == "workers"
    }
    leaving = {
        item.name: cloud_layout.replacement_reason("aws", now, item)
        for item in cloud_layout.nodes_to_remove("aws", now, existing)
    }
    return desired, leaving


POOL = cloud.NodePool(name="work", count=2)


@pytest.mark.parametrize(
    ("now", "reason"),
    [
        pytest.param({"spot": True}, "spot changed from no to yes", id="spot"),
        pytest.param({"size": "m6i.xlarge"}, "size changed from m6i.large to m6i.xlarge", id="size"),
        pytest.param({"disk": 50}, "disk changed from 40 to 50", id="disk"),
        pytest.param({"image": "ami-1"}, "image changed from Debian's to ami-1", id="image"),
        pytest.param(
            {"architecture": "aarch64"},
            "architecture changed from x86_64 to aarch64, size changed from m6i.large to m6g.large",
            id="architecture",
        ),
    ],
)
def test_changed_pool_settings_create_replacement_machines_first(now: dict[str, Any], reason: str) -> None:
    desired, leaving = plan_worker_changes(settings(POOL), settings(msgspec.structs.replace(POOL, **now)))
    assert desired == {"work-3": "a", "work-4": "b"}
    assert leaving == {"work-1": reason, "work-2": reason}


def test_pool_zone_change_replaces_only_machines_in_removed_zones() -> None:
    desired, leaving = plan_worker_changes(
        settings(POOL), settings(msgspec.structs.replace(POOL, zones=(AWS[0], AWS[2])))
    )
    assert desired == {"work-1": "a", "work-3": "c"}
    assert leaving == {"work-2": "its zone is no longer one of the pool's"}


def test_shrunk_or_removed_pool_loses_machines_without_replacements() -> None:
    other_pool = cloud.NodePool(name="other", count=1)
    desired, leaving = plan_worker_changes(
        settings(POOL, other_pool), settings(msgspec.structs.replace(POOL, count=1))
    )
    assert desired == {"work-1": "a"}
    assert leaving == {"work-2": "", "other-1": ""}


def test_control_plane_scale_down_removes_highest_numbered_machines() -> None:
    five, three = (settings(POOL, control_plane=cloud.ControlPlaneMachines(count=count)) for count in (5, 3))
    assert plan_worker_changes(five, three)[1] == {"cp4": "", "cp5": ""}
    assert plan_worker_changes(three, five)[1] == {}


@pytest.mark.parametrize(
    ("before", "now", "rounds"),
    [
        pytest.param(
            {}, {"size": "m6i.xlarge"}, "1a 2b 3c 4a | 2b 3c 4a 5b | 1c 3c 4a 5b | 1c 4a 5b", id="size"
        ),
        pytest.param({"count": 1}, {"count": 1, "disk": 80}, "1a 2a | 2a", id="the-only-one"),
        pytest.param({}, {"zones": AWS[:2]}, "1a 2b 3c 4a | 1a 2b 4a", id="one-that-is-in-another-zone"),
        pytest.param(
            {"count": 1},
            {"count": 3, "disk": 80},
            "1a 2a | 1a 2a 3b | 1a 2a 3b 4c | 2a 3b 4c",
            id="more-machines-at-the-same-time",
        ),
        pytest.param({}, {"count": 1, "disk": 80}, "3c 4a | 4a", id="fewer-machines-at-the-same-time"),
    ],
)
def test_control_plane_is_replaced_one_at_a_time_after_new_machine_joins(
    before: dict[str, Any], now: dict[str, Any], rounds: str
) -> None:
    """A round is the result of one run of `up`. Any may be interrupted before the new machine works."""
    existing = [
        msgspec.structs.replace(item, joined=True)
        for item in stack_outputs(settings(control_plane=cloud.ControlPlaneMachines(**before))).machines
    ]
    new_settings = settings(control_plane=cloud.ControlPlaneMachines(**now))
    history = []
    while not history or cloud_layout.control_plane_replacements("aws", new_settings, existing):
        desired = cloud_layout.plan_machines("aws", new_settings, existing)
        by_name = {item.name: item for item in existing}
        removed = {item.name for item in cloud_layout.nodes_to_remove("aws", new_settings, existing)}
        existing = [by_name.get(item.name) or machine(item) for item in desired]
        assert not removed & {item.name for item in existing}
        assert cloud_layout.plan_machines("aws", new_settings, existing) == desired, (
            "a run that was cut off goes on"
        )
        controllers = [item for item in existing if item.group == "control_plane"]
        history.append(
            " ".join(
                f"{controller.name.removeprefix('cp')}{controller.zone[-1]}" for controller in controllers
            )
        )
        existing = [msgspec.structs.replace(item, joined=True) for item in existing]
    assert " | ".join(history) == rounds
    assert cloud_layout.nodes_to_remove("aws", new_settings, existing) == ()


def test_interrupted_replacement_resumes_with_same_machines() -> None:
    spot = settings(msgspec.structs.replace(POOL, spot=True))
    before = stack_outputs(settings(POOL)).machines
    desired = cloud_layout.plan_machines("aws", spot, before)
    old_and_new = (*before, *(machine(item) for item in desired if item.pool))
    assert cloud_layout.plan_machines("aws", spot, old_and_new) == desired
    assert [item.name for item in cloud_layout.nodes_to_remove("aws", spot, old_and_new)] == [
        "work-1",
        "work-2",
    ]


def test_pool_label_or_taint_change_does_not_replace_machines() -> None:
    labelled = msgspec.structs.replace(POOL, labels={"a": "b"})
    desired, leaving = plan_worker_changes(settings(POOL), settings(labelled))
    assert (set(desired), leaving) == ({"work-1", "work-2"}, {})


@pytest.mark.parametrize(
    ("now", "line"),
    [
        pytest.param(settings(POOL), "", id="the-same"),
        pytest.param(settings(POOL, zones=(*AWS, f"{REGION}d")), "", id="one-more-zone"),
        pytest.param(
            settings(POOL, zones=AWS[:2]), "the cluster's zones cannot change from", id="a-zone-less"
        ),
        pytest.param(
            settings(POOL, access=cloud.AccessSettings(mode="public")),
            "cloud.access.mode cannot change from bastion to public",
            id="access",
        ),
        pytest.param(
            settings(POOL, api_load_balancer="haproxy"),
            "cloud.api_load_balancer cannot change from cloud to haproxy",
            id="balancer",
        ),
        pytest.param(
            settings(POOL, control_plane=cloud.ControlPlaneMachines(count=5)),
            "",
            id="more-control-plane-machines",
        ),
        pytest.param(
            settings(POOL, control_plane=cloud.ControlPlaneMachines(count=1)),
            "",
            id="fewer-control-plane-machines",
        ),
        pytest.param(
            settings(POOL, control_plane=cloud.ControlPlaneMachines(disk=80)), "", id="control-plane-disks"
        ),
        pytest.param(
            settings(POOL, dns=cloud.DnsSettings(name="api.example.org", zone="Z1")),
            "cloud.dns.name: the API is at api, and its address cannot change",
            id="dns",
        ),
        pytest.param(
            settings(POOL, existing=cloud.ExistingNetwork(vpc="vpc-1")),
            "cloud.existing: the network of a running cluster cannot be replaced",
            id="vpc",
        ),
    ],
)
def test_changes_to_immutable_cloud_settings_are_rejected(now: cloud.CloudSettings, line: str) -> None:
    messages = [
        text for text, _ in immutable_settings.forbidden_changes("aws", now, stack_outputs(settings(POOL)))
    ]
    assert len(messages) == bool(line)
    assert not line or messages[0].startswith(line)


def test_existing_vpc_allows_changing_network_range() -> None:
    now = settings(
        POOL, existing=cloud.ExistingNetwork(vpc="vpc-1"), network=ipaddress.IPv4Network("10.99.0.0/16")
    )
    before = msgspec.structs.replace(stack_outputs(settings(POOL)), details={"existing_vpc": "vpc-1"})
    assert list(immutable_settings.forbidden_changes("aws", now, before)) == []
