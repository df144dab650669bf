"""HAProxy server slots: a pod change takes a few commands, a new slot count takes a new process."""

from control_plane.lib.gateway.model import Backend, Endpoint, Plan
from control_plane.node.gateway import haproxy_config

ONE, TWO, THREE, FOUR, FIVE = (Endpoint(f"10.0.0.{last}", 80) for last in range(1, 6))


def assign_slots(before: haproxy_config.Slots, *endpoints: Endpoint) -> haproxy_config.Slots:
    return haproxy_config.assign_server_slots(before, [Backend("b", endpoints)])


def test_endpoints_keep_their_haproxy_server_slots() -> None:
    first = assign_slots({}, ONE, TWO)
    assert first["b"] == (ONE, TWO, None, None)
    second = assign_slots(first, TWO, THREE)
    assert second["b"] == (THREE, TWO, None, None)


def test_new_endpoint_is_enabled_before_old_one_is_disabled() -> None:
    before, after = assign_slots({}, ONE, TWO), {"b": (None, TWO, THREE, None)}
    assert haproxy_config.runtime_api_commands(before, after) == [
        "set server b/s2 addr 10.0.0.3 port 80",
        "set server b/s2 state ready",
        "set server b/s0 state maint",
    ]
    assert haproxy_config.runtime_api_commands(after, after) == []


def test_unknown_haproxy_state_gets_commands_for_all_slots() -> None:
    commands = haproxy_config.runtime_api_commands(None, assign_slots({}, ONE))
    assert len(commands) == 5 and commands[-1] == "set server b/s3 state maint"


def test_only_slot_count_change_restarts_haproxy() -> None:
    def generation(slots: haproxy_config.Slots) -> str:
        plan = Plan(backends=(Backend("b"),))
        return haproxy_config.render(plan, slots, haproxy_config.Settings(), b"").generation

    few = assign_slots({}, ONE)
    assert generation(few) == generation(assign_slots(few, TWO, THREE, FOUR))
    many = assign_slots(few, ONE, TWO, THREE, FOUR, FIVE)
    assert len(many["b"]) == 8 and generation(many) != generation(few)
    assert len(assign_slots(many, ONE)["b"]) == 8, "it shrinks late"
