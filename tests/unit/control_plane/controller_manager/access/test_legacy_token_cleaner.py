"""Unused auto-generated tokens are invalidated after one period, and deleted after another."""

from datetime import timedelta

import pytest

from control_plane.api.legacy_tokens import INVALID_SINCE, LAST_USED, TRACKING_CONFIG_MAP
from control_plane.api.meta import labels_of
from control_plane.api.resources import CONFIG_MAPS, PODS, SECRETS, SERVICE_ACCOUNTS
from control_plane.controller_manager.access import token_secrets
from control_plane.controller_manager.access.legacy_token_cleaner import LegacyTokenCleaner
from tests.unit.control_plane.controller_manager.world import World

DAY = 86400


def build_world(tracked_days: int) -> World:
    world = World(legacy_token_clean_up_period=3 * DAY)

    def ago(days: int) -> str:
        return str((world.clock.now() - timedelta(days=days)).date())

    metadata = {"name": TRACKING_CONFIG_MAP, "namespace": "kube-system"}
    world.store(CONFIG_MAPS, {"metadata": metadata, "data": {"since": ago(tracked_days)}})
    labels = {"stale": {LAST_USED: ago(4)}, "used": {LAST_USED: ago(3)}, "unreadable": {LAST_USED: "soon"}}
    generated = ("unused", "stale", "used", "unreadable", "mounted", "new")
    for name in (*generated, "manual"):
        metadata = {
            "name": name,
            "namespace": "ns",
            "creationTimestamp": f"{ago(1 if name == 'new' else 30)}T00:00:00Z",
            "annotations": {token_secrets.NAME_ANNOTATION: "app"},
            "labels": labels.get(name, {}),
        }
        world.store(SECRETS, {"metadata": metadata, "type": token_secrets.SECRET_TYPE})
    references = [{"name": name} for name in generated]
    world.store(SERVICE_ACCOUNTS, {"metadata": {"name": "app", "namespace": "ns"}, "secrets": references})
    spec = {"volumes": [{"name": "token", "secret": {"secretName": "mounted"}}]}
    world.store(PODS, {"metadata": {"name": "p", "namespace": "ns"}, "spec": spec})
    return world


def invalidated(world: World) -> set[str]:
    return {name for name in world.names(SECRETS) if INVALID_SINCE in labels_of(world.find(SECRETS, name))}


@pytest.mark.parametrize(("tracked_days", "expected"), [(3, set()), (4, {"unused", "stale"})])
async def test_token_is_invalidated_once_it_is_known_to_be_unused(tracked_days, expected):
    world = build_world(tracked_days)
    async with world.running(LegacyTokenCleaner):
        assert invalidated(world) == expected


async def test_invalidated_token_is_deleted_after_another_period():
    world = build_world(30)
    async with world.running(LegacyTokenCleaner):
        before = set(world.names(SECRETS))
        for _ in range(4):
            assert set(world.names(SECRETS)) == before
            await world.clock.advance(DAY)
        assert before - set(world.names(SECRETS)) == {"unused", "stale"}
        assert invalidated(world) == {"used", "new"}
