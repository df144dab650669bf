"""Upstream's command lines: the handling of every flag is decided and stated."""

from pathlib import Path

import pytest

from control_plane.component_base.feature_gates import NOT_IMPLEMENTED, OFF_BY_DEFAULT, ON_BY_DEFAULT, Gates
from control_plane.component_base.flag_tables import (
    kube_apiserver,
    kube_controller_manager,
    kube_proxy,
    kube_scheduler,
    kubelet,
)
from control_plane.component_base.flags import Flag, FlagSet, UsageError

from .upstream_flags import UPSTREAM

TABLES = {
    module.COMMAND: module.FLAG_SET
    for module in (kube_apiserver, kube_controller_manager, kube_proxy, kube_scheduler, kubelet)
}
OTHER = {
    "string": "x",
    "bool": "true",
    "int": "-7",
    "float": "-7",
    "duration": "7m7s",
    "strings": "x",
    "pairs": "x",
}


def non_default_value(flag: Flag) -> str:
    return "false" if flag.default_value is True else OTHER.get(flag.type, "x=x")


@pytest.mark.parametrize("component", UPSTREAM)
def test_every_upstream_flag_is_known_and_listed_in_help(component: str) -> None:
    table = TABLES[component]
    assert UPSTREAM[component] - set(table.flags) == set()
    usage = table.usage()
    for name, flag in table.flags.items():
        assert f"--{name}" in usage
        assert flag.help or flag.why, name


@pytest.mark.parametrize("component", UPSTREAM)
def test_no_op_flags_are_noted_and_misleading_flags_are_rejected(component: str) -> None:
    table = TABLES[component]
    for name, flag in table.flags.items():
        argument = f"--{name}={non_default_value(flag)}"
        if flag.only:
            with pytest.raises(UsageError, match=r"is not supported by KubeForge: \S"):
                table.parse([argument])
        elif flag.why:
            assert table.parse([argument]).warnings == (f"--{name} has no effect: {flag.why}",)


def test_unimplemented_feature_gates_are_reported_as_off_and_documented() -> None:
    gates = kube_apiserver.FLAG_SET.feature_gates
    manual = (Path(__file__).parents[5] / "docs/compatibility.md").read_text()
    for gate in NOT_IMPLEMENTED | gates.lacks:
        assert gate in ON_BY_DEFAULT and f"`{gate}`" in manual
        assert not gates.enabled_by_gate({})[gate]
        assert not list(gates.no_effect_warnings({gate: "false"}))
    (note,) = gates.no_effect_warnings({"WatchListClient": "true"})
    assert note == "WatchListClient=true has no effect: KubeForge does not implement the feature"


def test_feature_gates_accept_current_and_switchable_values() -> None:
    gates = Gates()
    requested = {"GenericWorkload": "true", "NodeSwap": "true", "AllAlpha": "false"}
    assert list(gates.no_effect_warnings(requested)) == []
    assert gates.enabled_by_gate(requested)["GenericWorkload"]
    assert not gates.enabled_by_gate({})["GenericWorkload"]
    assert list(gates.no_effect_warnings({"WatchList": "false"})) == [
        "WatchList=false has no effect: the feature is always on"
    ]
    assert not ON_BY_DEFAULT & OFF_BY_DEFAULT


@pytest.mark.parametrize(
    ("asked", "complaint"),
    [
        ({"WorkloadWithJob": "true"}, "WorkloadWithJob=true is not supported by KubeForge: it does not have"),
        ({"WorkloadWithJb": "true"}, r"there is no such feature \(did you mean WorkloadWithJob\?\)"),
        ({"WatchList": "maybe"}, "neither true nor false"),
    ],
)
def test_unsupported_feature_gate_settings_are_rejected(asked: dict[str, str], complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        list(Gates().no_effect_warnings(asked))
    if "maybe" not in asked.values():
        assert len(list(Gates(needed=frozenset()).no_effect_warnings(asked))) == 1


def test_help_groups_flags_like_upstream() -> None:
    usage = FlagSet("kube-x", (Flag("one", group="Secure serving", help="a flag"),)).usage()
    assert "\nSecure serving flags:\n\n      --one string\n                a flag\n" in usage
    assert usage.index("Secure serving flags:") < usage.index("Logs flags:") < usage.index("Global flags:")
