"""Tests which PodDisruptionBudgets apply to an eviction."""

from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.apiserver.registry.subresources.eviction import EvictionRegistry
from tests.unit.control_plane.apiserver.fake_store import FakeStore


@pytest.mark.parametrize(("spec", "applies"), [({"selector": {}}, True), ({}, False)])
def test_pdb_empty_selector_matches_all_pods_and_null_selector_matches_none(
    spec: Object, applies: bool
) -> None:
    metadata = {"name": "web", "namespace": "shop"}
    registry: Any = SimpleNamespace(store=FakeStore(), prefix="poddisruptionbudgets")
    invalid = {"selector": {"matchExpressions": [{"key": "a", "operator": "Near"}]}}
    registry.store.put(registry.prefix, {"metadata": {**metadata, "name": "invalid"}, "spec": invalid})
    registry.store.put(registry.prefix, {"metadata": metadata, "spec": spec})
    pdb = EvictionRegistry(registry, registry)._find_pdb({"metadata": metadata})
    assert (pdb is not None) == applies
