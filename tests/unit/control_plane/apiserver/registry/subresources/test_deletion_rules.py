"""The marks that a deletion leaves on an object, and that an eviction leaves on a PodDisruptionBudget."""

from types import SimpleNamespace

import pytest

from control_plane.api import meta
from control_plane.api.errors import StatusError
from control_plane.apiserver.registry import deletion
from control_plane.apiserver.registry.interface import DeleteOptions
from control_plane.apiserver.registry.subresources import eviction

EARLIER, NOW, LATER = (f"2026-01-01T00:00:{seconds}Z" for seconds in ("00", "10", "40"))
HELD = {"finalizers": ["a"]}


def marked(time, grace=0, **fields):
    return {"deletionTimestamp": time, "deletionGracePeriodSeconds": grace, **fields}


@pytest.mark.parametrize(
    ("current", "options", "default", "expected"),
    [
        (["a"], {}, "Orphan", ["a", "orphan"]),
        (["foregroundDeletion"], {}, "Orphan", ["foregroundDeletion"]),
        (["orphan", "a"], {}, "", ["orphan", "a"]),
        (["orphan"], {"propagation_policy": "Background"}, "", []),
        (["orphan"], {"propagation_policy": "Foreground"}, "", ["foregroundDeletion"]),
        ([], {"propagation_policy": "Orphan"}, "", ["orphan"]),
        ([], {"propagation_policy": "Orphan"}, "Unsupported", []),
        (["foregroundDeletion"], {"orphan_dependents": False}, "Orphan", []),
    ],
)
def test_options_outrank_finalizers_and_those_the_default(current, options, default, expected):
    strategy = SimpleNamespace(policy=default)
    assert deletion.finalizers_for_propagation(current, DeleteOptions(**options), strategy) == expected


@pytest.mark.parametrize(
    ("is_graceful", "before", "grace", "after"),
    [
        (False, {}, None, deletion.Remove()),
        (False, HELD, None, marked(NOW, **HELD)),
        (False, HELD | {"generation": 1}, None, marked(NOW, generation=2, **HELD)),
        (False, marked(EARLIER, generation=2, **HELD), None, marked(EARLIER, generation=2, **HELD)),
        (False, marked(LATER, **HELD), None, marked(NOW, **HELD)),
        (True, {"generation": 1}, 30, marked(LATER, 30, generation=2)),
        (True, HELD, 30, marked(LATER, 30, **HELD)),
        (True, {}, 0, deletion.Remove(marked(NOW))),
        (True, marked(LATER, 40), 0, deletion.Remove(marked(NOW))),
        (True, marked(EARLIER), 30, deletion.Remove()),
    ],
)
def test_deletion_marks(is_graceful, before, grace, after):
    strategy = SimpleNamespace(policy="", grace_period=(lambda _, asked: asked) if is_graceful else None)
    options = DeleteOptions(grace_period_seconds=grace)
    plan = deletion.plan_deletion({"metadata": before}, options, strategy, meta.parse_time(NOW))
    assert (plan.object["metadata"] if isinstance(plan, deletion.Keep) else plan) == after


@pytest.mark.parametrize(
    ("new", "old", "is_deleted"),
    [
        ({"metadata": marked(NOW)}, marked(NOW), True),
        ({"metadata": marked(NOW, **HELD)}, marked(NOW), False),
        ({"metadata": marked(NOW)}, marked(NOW, 30), False),
        ({"metadata": marked(NOW)}, {}, False),
        ({"metadata": {}}, marked(NOW), False),
        ({"metadata": marked(NOW), "spec": HELD}, marked(NOW), True),
        ({"metadata": marked(NOW), "spec": HELD, "kind": "Namespace"}, marked(NOW), False),
    ],
)
def test_update_completes_a_deletion_only_without_obstacles(new, old, is_deleted):
    assert deletion.should_delete_during_update(new, {"metadata": old}) == is_deleted


@pytest.mark.parametrize(("field", "expected"), [("uid", "uid"), ("resource_version", "version")])
def test_failed_precondition_names_both_values(field, expected):
    obj = {"metadata": {"name": "a", "uid": "uid", "resourceVersion": "version"}}
    deletion.check_preconditions(obj, DeleteOptions(**{f"precondition_{field}": expected}), "Pod", "")
    with pytest.raises(StatusError, match=rf'"a".*\(other\).*\({expected}\)'):
        deletion.check_preconditions(obj, DeleteOptions(**{f"precondition_{field}": "other"}), "Pod", "")


@pytest.mark.parametrize(("allowed", "conditions"), [(2, ["Other"]), (1, ["Other", "DisruptionAllowed"])])
def test_eviction_is_recorded_in_the_pdb(allowed, conditions):
    status = {
        "disruptionsAllowed": allowed,
        "disruptedPods": {"q": EARLIER},
        "conditions": [{"type": "Other"}],
    }
    new = eviction.decrement_disruptions_allowed({"metadata": {}, "status": status}, "p", NOW)["status"]
    assert (new["disruptionsAllowed"], new["disruptedPods"]) == (allowed - 1, {"q": EARLIER, "p": NOW})
    assert [condition["type"] for condition in new["conditions"]] == conditions


@pytest.mark.parametrize(
    ("status", "code", "retry_after"),
    [
        ({"observedGeneration": 0}, 429, 10),
        ({"disruptionsAllowed": 0}, 429, None),
        ({"disruptionsAllowed": -1}, 403, None),
        ({"disruptedPods": dict.fromkeys(range(2001))}, 403, None),
    ],
)
def test_only_an_outdated_pdb_asks_for_a_retry(status, code, retry_after):
    pdb = {
        "metadata": {"generation": 1},
        "status": {"observedGeneration": 1, "disruptionsAllowed": 1, **status},
    }
    with pytest.raises(StatusError) as raised:
        eviction.decrement_disruptions_allowed(pdb, "p", NOW)
    assert (raised.value.code, raised.value.details.get("retryAfterSeconds")) == (code, retry_after)
    assert bool(raised.value.headers) == bool(retry_after)
