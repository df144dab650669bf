"""Events in both API groups. Source: test/e2e/instrumentation/{events,core_events}.go."""

from typing import Any

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.e2e.cluster import names

SINCE = "2026-01-01T00:00:00.000000Z"


def _events_v1_event(namespace: str, name: str) -> Object:
    return {
        "apiVersion": "events.k8s.io/v1",
        "kind": "Event",
        "metadata": {"name": name, "labels": {"of": namespace}},
        "regarding": {"kind": "Pod", "name": "none", "namespace": namespace},
        "eventTime": SINCE,
        "note": "This is a test",
        "action": "Do",
        "reason": "Test",
        "type": "Normal",
        "reportingController": "test-controller",
        "reportingInstance": "test-node",
    }


def _core_v1_event(namespace: str, name: str) -> Object:
    body = {
        key: value
        for key, value in _events_v1_event(namespace, name).items()
        if key in ("metadata", "reason", "type")
    }
    involved = {"kind": "Pod", "name": "none", "namespace": namespace}
    return {
        "apiVersion": "v1",
        "kind": "Event",
        **body,
        "involvedObject": involved,
        "message": "This is a test",
    }


def _parametrize_event_groups(**tests: str) -> Any:
    return pytest.mark.parametrize(
        ("make", "text"),
        [
            pytest.param(
                make,
                text,
                id=group,
                marks=pytest.mark.conformance(f"[sig-instrumentation] {tests[group]}"),
            )
            for group, make, text in (("new", _events_v1_event, "note"), ("core", _core_v1_event, "message"))
        ],
    )


@_parametrize_event_groups(
    new="Events API should ensure that an event can be fetched, patched, deleted, and listed",
    core="Events should manage the lifecycle of an event",
)
def test_event_is_updated_and_deleted(namespace: Namespace, make: Any, text: str) -> None:
    event = make(namespace.name, "event")
    namespace.create(event)
    url, selector = namespace.path_of(event), f"of={namespace.name}"
    collection = {key: event[key] for key in ("apiVersion", "kind")}
    for path in (namespace.path_of(collection), namespace.api.path_of(collection)):
        assert names(namespace.api.get(path, labelSelector=selector)["items"]) == ["event"]
    change = (
        {"message": "patched"} if text == "message" else {"series": {"count": 2, "lastObservedTime": SINCE}}
    )
    assert change.items() <= namespace.api.patch(url, change).items()
    series = {"count": 100, "lastObservedTime": SINCE}

    def edit(obj: Object) -> None:
        obj["series"] = series

    assert namespace.api.update_with_retry(url, edit)["series"] == series
    other_version = "v1" if event["apiVersion"] != "v1" else "events.k8s.io/v1"
    assert namespace.refresh({**event, "apiVersion": other_version})["series"] == series
    namespace.api.delete(url)
    assert namespace.api.get(namespace.path_of(collection), labelSelector=selector)["items"] == []


@_parametrize_event_groups(
    new="Events API should delete a collection of events", core="Events should delete a collection of events"
)
def test_events_are_deleted_by_label(namespace: Namespace, make: Any, text: str) -> None:
    for name in ("one", "two", "three"):
        event = make(namespace.name, name)
        namespace.create(event)
    collection = namespace.path_of({key: event[key] for key in ("apiVersion", "kind")})
    selector = f"of={namespace.name}"
    assert len(namespace.api.get(collection, labelSelector=selector)["items"]) == 3
    namespace.api.delete(collection, labelSelector=selector)
    assert namespace.api.get(collection, labelSelector=selector)["items"] == []
