"""DELETE responses for all forms of DeleteOptions: 200 or 202, with a Status or the object."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.component.apiserver.running_server import Answer, RunningServer, pod

HELD = ["example.com/held"]


@pytest.fixture
def maps(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/configmaps"


def delete(server: RunningServer, path: str, options: Any = None) -> Answer:
    return server.admin.request("DELETE", path, options)


@pytest.mark.parametrize(
    ("options", "status"),
    [
        (None, 200),
        ({"propagationPolicy": "Foreground"}, 200),
        ({"propagationPolicy": "Background"}, 200),
        ({"orphanDependents": True}, 200),
        ({"orphanDependents": False}, 202),
        ({"kind": "DeleteOptions", "apiVersion": "apps/v1", "gracePeriodSeconds": -1}, 200),
        ({"unknown": 1}, 200),
    ],
)
def test_delete_returns_object_that_has_finalizers(
    apiserver: RunningServer, maps: str, options: Any, status: int
) -> None:
    apiserver.admin.post(maps, {"metadata": {"name": "f", "finalizers": HELD}})
    response = delete(apiserver, f"{maps}/f", options)
    assert (response.status, response.json["kind"]) == (status, "ConfigMap")
    assert response.json["metadata"]["deletionGracePeriodSeconds"] == 0
    assert response.json["metadata"]["deletionTimestamp"]


def test_immediate_delete_returns_status(apiserver: RunningServer, maps: str) -> None:
    uid = apiserver.admin.post(maps, {"metadata": {"name": "f"}}).json["metadata"]["uid"]
    response = delete(apiserver, f"{maps}/f", {"orphanDependents": False})
    assert response.status == 200
    assert response.json == {
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Success",
        "details": {"name": "f", "kind": "configmaps", "uid": uid},
    }


@pytest.mark.parametrize(
    ("options", "status", "message"),
    [
        (
            {"kind": "ConfigMap", "apiVersion": "v1"},
            400,
            'no kind "ConfigMap" is registered for version "v1" in scheme',
        ),
        (
            {"gracePeriodSeconds": "x"},
            400,
            "json: cannot unmarshal string into Go struct field DeleteOptions.gracePeriodSeconds of type "
            "int64",
        ),
        (
            {"preconditions": {"uid": "other"}},
            409,
            'Operation cannot be fulfilled on ConfigMap "f": the UID in the precondition (other)',
        ),
        (
            {"preconditions": {"resourceVersion": "1"}},
            409,
            'Operation cannot be fulfilled on ConfigMap "f": the ResourceVersion in the precondition (1)',
        ),
        ({"propagationPolicy": "x"}, 422, 'propagationPolicy: Unsupported value: "x"'),
        ({"dryRun": ["x"]}, 422, "dryRun: Unsupported value"),
    ],
)
def test_invalid_delete_options_are_rejected(
    apiserver: RunningServer, maps: str, options: Any, status: int, message: str
) -> None:
    apiserver.admin.post(maps, {"metadata": {"name": "f"}})
    response = delete(apiserver, f"{maps}/f", options)
    assert response.status == status, response.body
    assert response.json["message"].startswith(message) or f": {message}" in response.json["message"]


def test_immediately_deleted_pod_is_returned_with_deletion_timestamp(
    apiserver: RunningServer, namespace: str
) -> None:
    path = f"/api/v1/namespaces/{namespace}/pods"
    apiserver.admin.post(path, pod("p"))
    response = delete(apiserver, f"{path}/p")
    assert (response.status, response.json["kind"]) == (200, "Pod")
    assert response.json["metadata"]["deletionGracePeriodSeconds"] == 0
    assert response.json["metadata"]["deletionTimestamp"]
    assert apiserver.admin.get(f"{path}/p").status == 404


@pytest.mark.parametrize(("asked", "granted"), [(None, 30), (-5, 1), (1, 1), (50, 50)])
def test_deleting_running_pod_uses_requested_grace_period(
    apiserver: RunningServer, scheduled: str, asked: int | None, granted: int
) -> None:
    response = delete(apiserver, scheduled, None if asked is None else {"gracePeriodSeconds": asked})
    assert response.status == 200
    assert response.json["metadata"]["deletionGracePeriodSeconds"] == granted


def test_eviction_accepts_policy_v1beta1(apiserver: RunningServer, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/pods"
    apiserver.admin.post(path, pod("p"))
    body = {"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "p"}}
    response = apiserver.admin.post(f"{path}/p/eviction", body)
    assert response.status == 201, response.body
    assert apiserver.admin.get(f"{path}/p").status == 404


@pytest.mark.parametrize(
    ("query", "status", "message"),
    [
        ("gracePeriodSeconds=x", 400, 'strconv.ParseInt: parsing "x": invalid syntax'),
        ("gracePeriodSeconds=", 400, 'strconv.ParseInt: parsing "": invalid syntax'),
        ("uid=other", 409, "the UID in the precondition (other) does not match"),
        ("resourceVersion=1", 409, "the ResourceVersion in the precondition (1) does not match"),
        (
            "propagationPolicy=x&orphanDependents=maybe&dryRun=x",
            422,
            '[propagationPolicy: Invalid value: "x": orphanDependents and deletionPropagation cannot be both '
            'set, propagationPolicy: Unsupported value: "x": supported values: "Foreground", "Background", '
            '"Orphan", "nil", dryRun: Unsupported value: ["x"]: supported values: "All"]',
        ),
    ],
)
def test_delete_options_can_be_query_parameters(
    apiserver: RunningServer, maps: str, query: str, status: int, message: str
) -> None:
    apiserver.admin.post(maps, {"metadata": {"name": "f"}})
    response = delete(apiserver, f"{maps}/f?{query}")
    assert response.status == status, response.body
    assert message in response.json["message"]


def test_removing_last_finalizer_succeeds_during_concurrent_writes(
    apiserver: RunningServer, namespace: str
) -> None:
    """A patch without a resourceVersion never conflicts."""
    maps = f"/api/v1/namespaces/{namespace}/configmaps"
    admin = apiserver.admin

    def label(number: int) -> int:
        return admin.merge_patch(f"{maps}/a", {"metadata": {"labels": {"a": str(number)}}}).status

    with ThreadPoolExecutor(6) as pool:
        for _ in range(25):
            admin.post(maps, {"metadata": {"name": "a", "finalizers": ["example.com/a"]}})
            admin.request("DELETE", f"{maps}/a")
            labels = [pool.submit(label, number) for number in range(6)]
            assert admin.merge_patch(f"{maps}/a", {"metadata": {"finalizers": None}}).status == 200
            assert {label.result() for label in labels} <= {200, 404}
