"""Cached pods share their equal parts, and stay equal to what the API server sent."""

import copy

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api.resources import PODS
from control_plane.client import pod_sharing
from control_plane.client.informer import SharedInformerFactory
from control_plane.component_base.memory_blame import decoded_size
from tests.support import cache_mutations, dataset
from tests.support.dataset import Dataset
from tests.unit.control_plane.client.fake_server import FakeServer

_KEYS = st.sampled_from("abc")
_VALUES = st.recursive(
    st.none() | st.integers(0, 2) | _KEYS,
    lambda values: st.lists(values, max_size=3) | st.dictionaries(_KEYS, values),
    max_leaves=8,
)


def interleaved_replicas(owners, replicas):
    """Returns the first pod of each owner, then the second, and so on. Each has a different status."""
    pods = list(Dataset(scale=owners * replicas / dataset.PODS).pods())
    for index, pod in enumerate(pods):
        first = copy.deepcopy(pods[index % owners])
        pod["metadata"] = first["metadata"] | {"name": f"pod-{index}", "uid": f"uid-{index}"}
        pod["spec"] = first["spec"] | {"nodeName": f"node-{index}"}
    return pods


def informer_with(pods, *, share=True):
    informer = SharedInformerFactory(FakeServer(), share_pod_parts=share).informer(PODS)
    for pod in pods:
        receive(informer, pod)
    return informer


def receive(informer, pod, event_type="MODIFIED"):
    pod["metadata"]["resourceVersion"] = str(int(informer.resource_version or 0) + 1)
    informer._apply_event(event_type, msgspec.json.decode(msgspec.json.encode(pod)))


def cached_bytes(informer):
    counted = set()
    return sum(decoded_size(pod, counted) for pod in informer.lister.list())


@given(_VALUES, _VALUES)
def test_reusing_parts_keeps_the_value_and_changes_no_argument(value, similar):
    arguments = copy.deepcopy((value, similar))
    assert pod_sharing.reuse_equal_parts(value, similar) == arguments[0]
    assert (value, similar) == arguments


def test_interleaved_replicas_take_half_the_memory_also_after_an_update():
    pods = interleaved_replicas(owners=10, replicas=10)
    plain, shared = informer_with(pods, share=False), informer_with(pods)
    assert cached_bytes(shared) < 0.5 * cached_bytes(plain)
    for pod in pods:
        pod["status"]["conditions"][0]["status"] = "False"
        pod["spec"]["activeDeadlineSeconds"] = 5
        receive(plain, pod)
        receive(shared, pod)
    assert shared.lister.list() == plain.lister.list()
    assert cached_bytes(shared) < 0.5 * cached_bytes(plain)


def test_table_of_owners_is_bounded_and_survives_deleted_pods(monkeypatch):
    monkeypatch.setattr(pod_sharing, "_MAX_OWNERS", 5)
    informer = informer_with([])
    for pod in interleaved_replicas(owners=20, replicas=2):
        receive(informer, pod)
        receive(informer, pod, "DELETED")
        assert 0 < len(informer._sharing._last_pods) <= 5


def test_change_to_a_cached_pod_is_detected():
    with pytest.raises(AssertionError, match="a cached pod was changed"), cache_mutations.forbid():
        informer_with(Dataset(scale=0.0001).pods()).lister.list()[0]["spec"]["containers"].clear()
