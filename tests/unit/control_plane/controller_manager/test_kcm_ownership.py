"""From objects to their owners and back: lookup by reference, adoption and release."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, ObjectKey, name_of, owner_references
from tests.unit.control_plane.controller_manager.pod_owners import World, owner, pod

RELEASED = [{"$patch": "delete", "uid": "u"}]


@pytest.mark.parametrize(
    ("item", "key"),
    [
        pytest.param(pod("a", by="u"), ObjectKey("ns", "web"), id="its-own"),
        pytest.param(pod("a", by="older"), None, id="another-owner-of-the-same-name"),
        pytest.param(pod("a", by="u", kind="Job"), None, id="another-kind"),
        pytest.param(pod("a"), None, id="orphan"),
    ],
)
async def test_controller_reference_resolves_to_owner_key(item: Object, key: ObjectKey | None) -> None:
    assert World(owner()).ownership.owner_key(item) == key


async def test_orphan_maps_to_every_owner_that_selects_it() -> None:
    world = World(owner("a", "1"), owner("b", "2"), owner("c", "3", app="other"))
    assert [name_of(item) for item in world.ownership.adoption_candidates(pod("orphan"))] == ["a", "b"]


async def test_claim_objects_keeps_adopts_and_releases_pods() -> None:
    world = World(
        owner(),
        pods=(
            pod("kept", by="u"),
            pod("released", app="other", by="u"),
            pod("adopted"),
            pod("strange", app="other"),
            pod("going", deletionTimestamp="2026-01-01T00:00:00Z"),
            pod("taken", by="somebody"),
            pod("copied", by="u", namespace="other"),
        ),
    )
    claimed = await world.ownership.claim_objects(owner())
    assert sorted(name_of(item) for item in claimed) == ["adopted", "kept"]
    assert all(owner_references(item)[0]["uid"] == "u" for item in claimed)
    assert set(world.client.patched) == {"adopted", "released"}
    assert world.client.patched["released"] == RELEASED
    assert world.client.patched["adopted"][0]["uid"] == "u"


async def test_claim_objects_skips_filtered_pods_and_releases_non_matching_ones() -> None:
    pods = (pod("kept", by="u"), pod("ended", app="other", by="u"))
    world = World(owner(), pods=pods)
    claimed = await world.ownership.claim_objects(owner(), only=lambda item: name_of(item) != "ended")
    assert ([name_of(item) for item in claimed], world.client.patched) == (["kept"], {})
    claimed = await world.ownership.claim_objects(owner(), also=lambda item: name_of(item) != "kept")
    assert (claimed, world.client.patched) == ([], {"kept": RELEASED, "ended": RELEASED})


@pytest.mark.parametrize("field", ["kind", "name"])
async def test_pod_with_the_owners_uid_in_another_reference_is_not_claimed(field: str) -> None:
    """Its events never reach the owner, which would wait in vain to see it deleted."""
    stranger = pod("stranger", by="u")
    stranger["metadata"]["ownerReferences"][0][field] = "other"
    world = World(owner(), pods=(pod("kept", by="u"), stranger))
    assert [name_of(item) for item in await world.ownership.claim_objects(owner())] == ["kept"]
    assert world.client.patched == {}


async def test_replaced_or_terminating_owner_adopts_nothing() -> None:
    world = World(owner(uid="newer"), pods=(pod("orphan"),))
    with pytest.raises(StatusError, match="ReplicaSet ns/web has just been deleted"):
        await world.ownership.claim_objects(owner())
    terminating = owner(deletionTimestamp="2026-01-01T00:00:00Z")
    assert await world.ownership.claim_objects(terminating) == []
    assert world.client.patched == {}
