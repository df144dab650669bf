"""Which owners are notified of a pod event."""

import pytest

from control_plane.api.meta import Object, ObjectKey, name_of
from control_plane.controller_manager.expectations import Expectations
from control_plane.controller_manager.pod_events import PodEvents
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.controller_manager.pod_owners import World, owner, pod

WEB, BLUE = ObjectKey("ns", "web"), ObjectKey("ns", "blue")
GONE = {"deletionTimestamp": "2026-01-01T00:00:00Z"}


class PodEventRecorder:
    """Records the effects of one pod event."""

    def __init__(self) -> None:
        world = World(owner(), owner("blue", "b", app="blue"))
        self.keys: list[ObjectKey] = []
        self.unowned: list[str] = []
        self.expectations: Expectations[ObjectKey] = Expectations(FakeClock())
        self.expectations.expect(WEB, creations=1, deletions=["uid-old"])
        self.events = PodEvents(
            world.ownership,
            self.keys.append,
            self.expectations,
            lambda item: self.unowned.append(name_of(item)),
        )


@pytest.mark.parametrize(
    ("old", "new", "keys", "unowned"),
    [
        pytest.param(pod("a", by="u"), pod("a", by="u"), [WEB], [], id="its-owner"),
        pytest.param(pod("a", by="u"), pod("a", app="blue"), [WEB, BLUE], ["a"], id="released-and-adopted"),
        pytest.param(pod("a", by="gone"), pod("a"), [WEB], ["a"], id="its-owner-is-taken-away"),
        pytest.param(pod("a", app="x"), pod("a"), [WEB], ["a"], id="relabelled"),
        pytest.param(pod("a"), pod("a"), [], [], id="an-orphan-that-nobody-has-changed"),
        pytest.param(pod("a"), pod("a", **GONE), [], ["a"], id="an-orphan-that-ends"),
    ],
)
def test_pod_update_enqueues_owners_and_potential_adopters(
    old: Object, new: Object, keys: list[ObjectKey], unowned: list[str]
) -> None:
    recorder = PodEventRecorder()
    recorder.events._on_update(old, new)
    assert (recorder.keys, recorder.unowned) == (keys, unowned)


def test_pod_add_and_delete_events_satisfy_expectations() -> None:
    recorder = PodEventRecorder()
    recorder.events._on_add(pod("old", by="u", **GONE))
    assert not recorder.expectations.is_satisfied(WEB)
    recorder.events._on_add(pod("new", by="u"))
    assert recorder.expectations.is_satisfied(WEB)
    assert recorder.keys == [WEB, WEB]
