"""Which EndpointSlices are updated, created and deleted."""

from control_plane.controller_manager.service.slice_plan import (
    MAX_ENDPOINTS,
    plan_slices,
)
from tests.unit.control_plane.controller_manager.slice_objects import (
    OTHER,
    SERVICE,
    WEB,
    endpoint_slice,
    endpoints,
    summarize_plan,
)


def test_endpoints_stay_in_slice_and_new_ones_join_modified_slice() -> None:
    result = plan_slices(
        SERVICE, {WEB: endpoints("a", "b", "d")}, [endpoint_slice("one", "ab"), endpoint_slice("two", "cd")]
    )
    assert summarize_plan(result) == ({"two": ["d"]}, [])
    result = plan_slices(
        SERVICE,
        {WEB: endpoints("a", "b", "d", "e")},
        [endpoint_slice("one", "ab"), endpoint_slice("two", "cd")],
    )
    assert summarize_plan(result) == ({"two": ["d", "e"]}, [])


def test_full_endpoint_slice_overflows_into_new_slice() -> None:
    uids = [str(number) for number in range(MAX_ENDPOINTS + 1)]
    written, deleted = summarize_plan(
        plan_slices(SERVICE, {WEB: endpoints(*uids)}, [endpoint_slice("one", uids[:-1])])
    )
    assert (written, deleted) == ({"": uids[-1:]}, [])


def test_changed_target_port_reuses_existing_endpoint_slice() -> None:
    result = plan_slices(SERVICE, {OTHER: endpoints("a")}, [endpoint_slice("one", "a")])
    assert summarize_plan(result) == ({"one": ["a"]}, [])
    assert result.slots[0].ports == OTHER


def test_service_without_endpoints_keeps_one_empty_slice() -> None:
    assert summarize_plan(plan_slices(SERVICE, {}, [])) == ({"": []}, [])
    result = plan_slices(SERVICE, {}, [endpoint_slice("one", "a"), endpoint_slice("two", "b")])
    assert summarize_plan(result) == ({"one": []}, ["two"])
    assert summarize_plan(plan_slices(SERVICE, {}, [endpoint_slice("one", ports=())])) == ({}, [])


def test_slices_of_previous_service_with_same_name_are_replaced() -> None:
    result = plan_slices(SERVICE, {WEB: endpoints("a")}, [endpoint_slice("old", "a", owner="before")])
    assert summarize_plan(result) == ({"": ["a"]}, ["old"])
