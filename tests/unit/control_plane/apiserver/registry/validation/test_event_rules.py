"""Event validation in the core group and in events.k8s.io, with upstream's messages."""

from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import events
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from tests.unit.control_plane.apiserver.registry.good_objects import valid_object
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings

_MODERN: Object = {
    "eventTime": "2026-01-01T00:00:00.000000Z",
    "type": "Normal",
    "action": "Pull",
    "reason": "R",
    "reportingComponent": "example.com/a",
    "reportingInstance": "a-1",
}
_REST = '"UID":"","APIVersion":"","ResourceVersion":"","FieldPath":""}: field is immutable'


def event_errors(group: str, new: Object, old: Object | None = None) -> list[str]:
    info = RequestInfo(is_resource_request=True, path="/", verb="create", group=group)
    return error_strings(
        events.validate_event_request(RequestContext(info=info, user=UserInfo("joe")), new, old)
    )


@pytest.mark.parametrize(
    ("group", "changes", "wanted"),
    [
        pytest.param("", {}, [], id="core"),
        pytest.param(
            "",
            {"involvedObject.namespace": "other"},
            ['involvedObject.namespace: Invalid value: "other": does not match event.namespace'],
            id="another namespace",
        ),
        pytest.param("", {**_MODERN, "involvedObject.namespace": "other"}, [], id="another, new form"),
        pytest.param("", {**_MODERN, "type": "Odd"}, [], id="core takes any type"),
        pytest.param(
            "",
            {**_MODERN, "reportingComponent": "a/b/c", "action": "x" * 129, "reportingInstance": ""},
            [
                'reportingComponent: Invalid value: "a/b/c": a valid label key must consist of',
                "reportingInstance: Required value",
                'action: Invalid value: "": can have at most 128 characters',
            ],
            id="new form",
        ),
        pytest.param(
            "",
            {"metadata.name": "a/b"},
            ["metadata.name: Invalid value: \"a/b\": may not contain '/'"],
            id="a name that is no part of a path",
        ),
        pytest.param(
            "", {"metadata.name": "a/b", **_MODERN, "action": ""}, ["action: Required value"], id="both"
        ),
        pytest.param(
            "events.k8s.io",
            {**_MODERN, "metadata.name": "a/b"},
            ['metadata.name: Invalid value: "a/b": a lowercase RFC 1123 subdomain must consist of'],
            id="such a name, modern",
        ),
        pytest.param("events.k8s.io", _MODERN, [], id="modern"),
        pytest.param(
            "events.k8s.io", {**_MODERN, "message": "a" * 1023 + "\ufffd"}, [], id="cut in a character"
        ),
        pytest.param(
            "events.k8s.io",
            {**_MODERN, "type": "Odd", "series": {"count": 1}, "count": 3, "metadata.finalizers": ["x"]},
            [
                'metadata.finalizers[0]: Invalid value: "x": name is neither a standard finalizer name nor',
                'series.count: Invalid value: "": should be at least 2',
                "series.lastObservedTime: Required value",
                'type: Invalid value: "": has invalid value: Odd',
                'count: Invalid value: "": needs to be unset',
            ],
            id="modern, strict",
        ),
    ],
)
def test_event_validation_depends_on_api_group(
    group: str, changes: dict[str, Any], wanted: list[str]
) -> None:
    messages = event_errors(group, valid_object("events", changes))
    assert [text[: len(start)] for text, start in zip(messages, wanted, strict=True)] == wanted


def test_events_v1_update_may_change_only_series() -> None:
    old = valid_object("events", _MODERN)
    series = {"count": 2, "lastObservedTime": "2026-01-01T00:00:00.000000Z"}
    assert event_errors("events.k8s.io", {**old, "series": series}, old) == []
    new = valid_object("events", {**_MODERN, "involvedObject.name": "q", "action": None, "related": {}})
    assert event_errors("events.k8s.io", new, old) == [
        "action: Required value",
        'involvedObject: Invalid value: {"Kind":"Pod","Namespace":"shop","Name":"q",' + _REST,
        'action: Invalid value: "": field is immutable',
        'related: Invalid value: {"Kind":"","Namespace":"","Name":"",' + _REST,
    ]
