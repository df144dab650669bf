"""PodDisruptionBudgets. Source: test/e2e/apps/disruption.go."""

from typing import Any

import pytest

from tests.conformance.api import ApiError, Object
from tests.conformance.conftest import Namespace, NewNamespace
from tests.e2e.cluster import eventually, idle_pod, names


def _make_pdb(name: str = "budget", **spec: Any) -> Object:
    return {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": "guarded"}}, **spec},
    }


def _wait_for_observed_generation(namespace: Namespace, pdb: Object) -> Object:
    """The PDB's status, once the controller has observed its latest spec."""
    current = eventually(
        lambda: namespace.refresh(pdb),
        lambda obj: obj.get("status", {}).get("observedGeneration") == obj["metadata"]["generation"],
        what="the budget seen",
    )
    status: Object = current["status"]
    return status


def _wait_for_disruptions_allowed(namespace: Namespace, pdb: Object, count: int) -> None:
    eventually(
        lambda: _wait_for_observed_generation(namespace, pdb)["disruptionsAllowed"],
        lambda allowed: allowed == count,
        what=f"{count} disruptions allowed",
    )


@pytest.mark.conformance("[sig-apps] DisruptionController should create a PodDisruptionBudget")
def test_pdb_is_created_updated_patched_and_deleted(namespace: Namespace) -> None:
    pdb = _make_pdb(minAvailable=1)
    namespace.create(pdb)

    def edit(obj: Object) -> None:
        obj["spec"]["minAvailable"] = 2

    assert namespace.api.update_with_retry(namespace.path_of(pdb), edit)["spec"]["minAvailable"] == 2
    _wait_for_observed_generation(namespace, pdb)
    patched = namespace.api.patch(namespace.path_of(pdb), {"spec": {"minAvailable": "50%"}})
    assert patched["spec"]["minAvailable"] == "50%"
    _wait_for_observed_generation(namespace, pdb)
    namespace.api.delete(namespace.path_of(pdb))
    namespace.wait_for_deletion(namespace.path_of(pdb))


@pytest.mark.conformance(
    "[sig-apps] DisruptionController Listing PodDisruptionBudgets for all namespaces should list and "
    "delete a collection of PodDisruptionBudgets"
)
def test_pdbs_are_listed_across_namespaces(new_namespace: NewNamespace) -> None:
    namespace, other_namespace = new_namespace(), new_namespace()
    labels = {"of": namespace.name}
    for pdb_namespace, name in ((namespace, "one"), (namespace, "two"), (other_namespace, "three")):
        pdb = _make_pdb(name, minAvailable=1)
        pdb["metadata"]["labels"] = labels
        pdb_namespace.create(pdb)
    selector = f"of={namespace.name}"
    all_namespaces_path = "/apis/policy/v1/poddisruptionbudgets"
    items = namespace.api.get(all_namespaces_path, labelSelector=selector)["items"]
    assert sorted(names(items)) == ["one", "three", "two"]
    namespace.api.delete(namespace.path("policy/v1", "poddisruptionbudgets"), labelSelector=selector)
    assert names(namespace.api.get(all_namespaces_path, labelSelector=selector)["items"]) == ["three"]


@pytest.mark.conformance("[sig-apps] DisruptionController should observe PodDisruptionBudget status updated")
def test_pdb_status_reports_allowed_disruptions(namespace: Namespace) -> None:
    pdb = _make_pdb(minAvailable=1)
    namespace.create(pdb)
    _wait_for_disruptions_allowed(namespace, pdb, 0)
    for name in ("one", "two", "three"):
        namespace.create(idle_pod(name, labels={"app": "guarded"}))
    _wait_for_disruptions_allowed(namespace, pdb, 2)


@pytest.mark.conformance("[sig-apps] DisruptionController should update/patch PodDisruptionBudget status")
def test_pdb_status_can_be_updated_and_patched(namespace: Namespace) -> None:
    pdb = _make_pdb(minAvailable=1)
    namespace.create(pdb)
    _wait_for_observed_generation(namespace, pdb)
    since = "2026-01-01T00:00:00Z"

    def edit(obj: Object) -> None:
        obj["status"]["disruptedPods"] = {"one": since}

    status = namespace.path_of(pdb, "status")
    assert namespace.api.update_with_retry(status, edit)["status"]["disruptedPods"] == {"one": since}
    patched = namespace.api.patch(status, {"status": {"disruptedPods": {"two": since}}})
    assert patched["status"]["disruptedPods"]["two"] == since


@pytest.mark.conformance(
    "[sig-apps] DisruptionController should block an eviction until the PDB is updated to allow it"
)
def test_eviction_is_blocked_until_pdb_allows_it(namespace: Namespace) -> None:
    pdb = _make_pdb(minAvailable=2)
    namespace.create(pdb)
    for name in ("one", "two"):
        namespace.run(idle_pod(name, labels={"app": "guarded"}))
    _wait_for_disruptions_allowed(namespace, pdb, 0)
    assert _wait_for_observed_generation(namespace, pdb)["currentHealthy"] == 2
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "one"}}
    url = namespace.path("v1", "pods", "one", "eviction")
    with pytest.raises(ApiError) as raised:
        namespace.api.create(url, eviction)
    assert raised.value.status == 429
    assert raised.value.body["details"]["causes"][0]["reason"] == "DisruptionBudget"
    namespace.api.patch(namespace.path_of(pdb), {"spec": {"minAvailable": 1}})
    _wait_for_disruptions_allowed(namespace, pdb, 1)
    namespace.api.create(url, eviction)
    namespace.wait_for_deletion(namespace.path("v1", "pods", "one"))
    _wait_for_disruptions_allowed(namespace, pdb, 0)
