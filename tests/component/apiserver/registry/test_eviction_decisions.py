"""Which evictions a PodDisruptionBudget allows and pays for, and when a namespace goes."""

from unittest import mock

import pytest

from control_plane.api import meta
from control_plane.api.errors import StatusError
from tests.component.apiserver.registry.registry_api import pod

pytestmark = pytest.mark.parametrize("api", ["sqlite"], indirect=True)

SPARE = {"disruptionsAllowed": 1, "currentHealthy": 2, "desiredHealthy": 1}
EXACT = {"currentHealthy": 1, "desiredHealthy": 1}
SHORT = {"currentHealthy": 1, "desiredHealthy": 2}


async def add_pod(api, phase="Running", ready=True):
    await api.create(
        "pods",
        pod("p", nodeName="n") | {"metadata": {"name": "p", "labels": {"app": "a"}, "finalizers": ["a.b/c"]}},
    )
    status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(ready)}]}
    return await api.patch("pods", "p", {"status": status}, subresource="status")


async def add_pdb(api, status, name="b", app="a", **spec):
    spec |= {"minAvailable": 1, "selector": {"matchLabels": {"app": app}}}
    await api.create("poddisruptionbudgets", {"metadata": {"name": name}, "spec": spec})
    status = {"observedGeneration": 1, **status}
    await api.patch("poddisruptionbudgets", name, {"status": status}, subresource="status")


async def evict(api, options=None, name="p"):
    """Returns the status code, and whether the PDB was charged. Only a success may change the pod."""
    try:
        body = {"metadata": {"name": name}, "deleteOptions": options}
        code = (await api.create_subresource("pods", "eviction", "p", body))["code"]
    except StatusError as error:
        code = error.code
    stored = await api.get("pods", "p")
    is_evicted = code == 201 and "dryRun" not in (options or {})
    assert meta.is_deleting(stored) == meta.is_condition_true(stored, "DisruptionTarget") == is_evicted
    assert meta.get_condition(stored, "Ready")
    return code, "disruptedPods" in (await api.get("poddisruptionbudgets", "b"))["status"]


@pytest.mark.parametrize(
    ("phase", "ready", "status", "spec", "outcome"),
    [
        ("Running", True, SPARE, {}, (201, True)),
        ("Running", True, SPARE | {"observedGeneration": 0}, {}, (429, False)),
        ("Running", True, EXACT, {}, (429, False)),
        ("Running", True, EXACT, {"app": "other"}, (201, False)),
        ("Running", True, SHORT, {"unhealthyPodEvictionPolicy": "AlwaysAllow"}, (429, False)),
        ("Running", False, SHORT, {"unhealthyPodEvictionPolicy": "AlwaysAllow"}, (201, False)),
        ("Running", False, EXACT, {}, (201, False)),
        ("Running", False, SHORT, {}, (429, False)),
        ("Running", False, {}, {}, (429, False)),
        ("Pending", False, SHORT, {}, (201, False)),
        ("Succeeded", False, SHORT, {}, (201, False)),
    ],
)
async def test_pdb_protects_healthy_pods(api, phase, ready, status, spec, outcome):
    await add_pod(api, phase, ready)
    await add_pdb(api, status, **spec)
    assert await evict(api) == outcome


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"dryRun": ["All"]}, 201),
        ({"dryRun": ["Some"]}, 422),
        ({"ignoreStoreReadErrorWithClusterBreakingPotential": True}, 422),
        ({"propagationPolicy": "Sideways"}, 422),
        ({"propagationPolicy": "Orphan", "orphanDependents": True}, 422),
        ({"preconditions": {"uid": "other"}}, 409),
        ({"preconditions": {"resourceVersion": "999"}}, 409),
    ],
)
async def test_dry_run_and_rejected_options_change_nothing(api, options, code):
    await add_pod(api)
    await add_pdb(api, SPARE)
    assert await evict(api, options) == (code, False)


async def test_eviction_with_matching_preconditions_is_charged_once(api):
    metadata = (await add_pod(api))["metadata"]
    await add_pdb(api, SPARE)
    assert await evict(api, name="other") == (400, False)
    preconditions = {key: metadata[key] for key in ("uid", "resourceVersion")}
    assert await evict(api, {"preconditions": preconditions}) == await evict(api) == (201, True)


async def test_pod_with_two_pdbs_is_not_evicted(api):
    await add_pod(api)
    for name in "bc":
        await add_pdb(api, SPARE, name)
    assert await evict(api) == (500, False)


@pytest.mark.parametrize(
    ("phase", "has_precondition", "outcome"),
    [("Pending", False, (429, False)), ("Running", False, (429, False)), ("Running", True, (409, False))],
)
async def test_pod_that_becomes_ready_during_its_eviction_is_protected(
    api, monkeypatch, phase, has_precondition, outcome
):
    version = (await add_pod(api, phase, ready=False))["metadata"]["resourceVersion"]
    await add_pdb(api, EXACT)

    async def become_ready_first(*arguments):
        monkeypatch.undo()
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
        await api.patch("pods", "p", {"status": status}, subresource="status")
        return await api.store.update(*arguments)

    monkeypatch.setattr(api.store, "update", become_ready_first)
    assert (
        await evict(api, {"preconditions": {"resourceVersion": version if has_precondition else ""}})
        == outcome
    )


@pytest.mark.parametrize(
    ("is_finalized", "own", "options", "finalizers"),
    [
        (False, [], {}, []),
        (False, [], {"orphan_dependents": False}, ["foregroundDeletion"]),
        (True, [], {"orphan_dependents": True}, ["orphan"]),
        (True, ["a.b/c"], {}, ["a.b/c"]),
        (True, [], {}, None),
    ],
)
async def test_namespace_stays_while_it_has_any_finalizer(api, is_finalized, own, options, finalizers):
    await api.create("namespaces", {"metadata": {"name": "n", "finalizers": own}}, "")
    if is_finalized:
        await api.patch("namespaces", "n", {"spec": {"finalizers": []}}, "", subresource="finalize")
    assert (await api.delete("namespaces", "n", "", **options))[1] == (finalizers is None)
    if finalizers is not None:
        stored, is_deleted = await api.delete("namespaces", "n", "")
        assert (stored["metadata"].get("finalizers", []), is_deleted) == (finalizers, False)
        assert stored["status"]["phase"] == "Terminating"
        await api.patch("namespaces", "n", {"metadata": {"finalizers": None}}, "")
        assert await api.exists("namespaces", "n", "") != is_finalized


async def test_denied_eviction_is_not_retried(api, monkeypatch):
    await add_pod(api)
    await add_pdb(api, EXACT)
    update = mock.Mock(wraps=api.store.update)
    monkeypatch.setattr(api.store, "update", update)
    assert (await evict(api), update.call_count) == ((429, False), 1)
