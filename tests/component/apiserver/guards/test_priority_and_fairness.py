"""API Priority and Fairness on a running server."""

import http.client
import threading
import time
from collections.abc import Callable
from typing import Any

from tests.component.apiserver.running_server import Client, Launcher, RunningServer

_GROUP = "/apis/flowcontrol.apiserver.k8s.io/v1"


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def _priority_level(name: str, shares: int) -> dict[str, Any]:
    response = {"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 5}}
    limited = {"nominalConcurrencyShares": shares, "borrowingLimitPercent": 0, "limitResponse": response}
    return {"metadata": {"name": name}, "spec": {"type": "Limited", "limited": limited}}


def _flow_schema(name: str, level: str, user: str) -> dict[str, Any]:
    match_all = {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}
    rule = {
        "subjects": [{"kind": "User", "user": {"name": user}}],
        "resourceRules": [{**match_all, "clusterScope": True}],
    }
    return {
        "metadata": {"name": name},
        "spec": {
            "matchingPrecedence": 50,
            "priorityLevelConfiguration": {"name": level},
            "rules": [rule],
        },
    }


def _wait_for_flow_schema_condition(admin: Client, name: str, status: str) -> dict[str, Any]:
    deadline = time.monotonic() + 60
    while True:
        schema = admin.get(f"{_GROUP}/flowschemas/{name}").json
        for condition in (schema.get("status") or {}).get("conditions") or ():
            if condition["status"] == status:
                return dict(condition)
        assert time.monotonic() < deadline, schema
        time.sleep(0.05)


def test_priority_level_without_seats_rejects_only_its_flow(apiserver: RunningServer) -> None:
    admin, jailed = apiserver.admin, apiserver.user("jailed", "system:masters")
    level = admin.post(f"{_GROUP}/prioritylevelconfigurations", _priority_level("jail", 0)).json
    schema = admin.post(f"{_GROUP}/flowschemas", _flow_schema("jailed", "jail", "jailed")).json
    response = jailed.get("/api/v1/pods")
    # The exempt schema has precedence 1, so that administrators can always undo a mistake.
    assert response.status == 200
    jailed = apiserver.user("jailed")
    response = jailed.get("/api/v1/pods?timeout=4s")
    assert (response.status, response.body) == (429, b"Too many requests, please try again later.\n")
    assert response.headers["Retry-After"] == "1"
    assert response.headers["Content-Type"] == "text/plain; charset=utf-8"
    assert response.headers["X-Kubernetes-PF-FlowSchema-UID"] == schema["metadata"]["uid"]
    assert response.headers["X-Kubernetes-PF-PriorityLevel-UID"] == level["metadata"]["uid"]
    assert admin.get("/api/v1/pods").status == 200
    metrics = admin.get("/metrics").body.decode()
    name = "apiserver_flowcontrol_rejected_requests_total"
    labels = 'flow_schema="jailed",priority_level="jail",reason="time-out"'
    assert f"{name}{{{labels}}} 1.0" in metrics
    dump = admin.get("/debug/api_priority_and_fairness/dump_priority_levels").body.decode()
    assert any(line.startswith("jail,") for line in dump.splitlines())
    admin.request("DELETE", f"{_GROUP}/flowschemas/jailed")
    admin.request("DELETE", f"{_GROUP}/prioritylevelconfigurations/jail")
    assert jailed.get("/api/v1/pods").status == 403


def test_queued_write_is_abandoned_when_its_client_leaves(apiserver: RunningServer) -> None:
    admin = apiserver.admin
    admin.post(f"{_GROUP}/prioritylevelconfigurations", _priority_level("full", 0))
    admin.post(f"{_GROUP}/flowschemas", _flow_schema("impatient", "full", "impatient"))
    labels = 'flow_schema="impatient",priority_level="full"'
    connection = http.client.HTTPSConnection(
        "127.0.0.1", apiserver.port, context=apiserver.user("impatient").context
    )
    connection.request("DELETE", "/api/v1/namespaces/default/pods/p")
    _wait_until(lambda: f"current_inqueue_requests{{{labels}}} 1.0" in admin.get("/metrics").body.decode())
    connection.close()
    _wait_until(lambda: f'{{{labels},reason="cancelled"}} 1.0' in admin.get("/metrics").body.decode())
    admin.request("DELETE", f"{_GROUP}/flowschemas/impatient")
    admin.request("DELETE", f"{_GROUP}/prioritylevelconfigurations/full")


def test_flow_schema_without_priority_level_is_dangling_and_unused(apiserver: RunningServer) -> None:
    admin = apiserver.admin
    assert admin.post(f"{_GROUP}/flowschemas", _flow_schema("lost", "nowhere", "lost")).status == 201
    condition = _wait_for_flow_schema_condition(admin, "lost", "True")
    assert condition["type"] == "Dangling" and condition["reason"] == "NotFound"
    assert apiserver.user("lost").get("/api/v1/pods").status == 403
    assert admin.post(f"{_GROUP}/prioritylevelconfigurations", _priority_level("nowhere", 5)).status == 201
    assert _wait_for_flow_schema_condition(admin, "lost", "False")["reason"] == "Found"
    admin.request("DELETE", f"{_GROUP}/flowschemas/lost")
    admin.request("DELETE", f"{_GROUP}/prioritylevelconfigurations/nowhere")


def test_mandatory_flow_control_objects_cannot_be_changed(apiserver: RunningServer) -> None:
    admin = apiserver.admin
    patch = {"spec": {"limited": {"nominalConcurrencyShares": 7}}}
    response = admin.merge_patch(f"{_GROUP}/prioritylevelconfigurations/catch-all", patch)
    assert response.status == 422
    assert "spec of 'catch-all' must equal the fixed value" in response.json["message"]
    assert admin.merge_patch(f"{_GROUP}/prioritylevelconfigurations/system", patch).status == 200


def test_apf_queues_requests_for_seat_and_rejects_them_on_timeout(launch: Launcher) -> None:
    # One seat for each level: its holder is a request whose body does not come.
    server = launch(max_requests_inflight="1", max_mutating_requests_inflight="1", request_timeout="12s")
    admin, user = server.admin, server.user("alice")
    released, holding = threading.Event(), threading.Event()
    statuses: list[int] = []

    def occupy_seat() -> None:
        connection = http.client.HTTPSConnection("127.0.0.1", server.port, context=user.context, timeout=30)
        connection.putrequest("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews")
        connection.putheader("Content-Type", "application/json")
        connection.putheader("Content-Length", "100")
        connection.endheaders(b"{")
        holding.set()
        released.wait(30)
        connection.close()

    def list_nodes() -> None:
        statuses.append(user.get("/api/v1/nodes").status)

    threads = [threading.Thread(target=occupy_seat)]
    threads[0].start()
    assert holding.wait(10)
    labels = '{flow_schema="global-default",priority_level="global-default"} 1.0'
    executing_metric = f"apiserver_flowcontrol_current_executing_requests{labels}"
    waiting = f"apiserver_flowcontrol_current_inqueue_requests{labels}"
    _wait_until(lambda: executing_metric in admin.get("/metrics").body.decode())
    # The first is rejected by the queue's time limit, before the request timeout would answer with 504.
    assert user.get("/api/v1/nodes").status == 429
    # The second waits until the seat is free, and goes on to be forbidden.
    threads.append(threading.Thread(target=list_nodes))
    threads[1].start()
    _wait_until(lambda: waiting in admin.get("/metrics").body.decode())
    dump = admin.get("/debug/api_priority_and_fairness/dump_requests?includeRequestDetails=1").body.decode()
    row = next(line for line in dump.splitlines() if line.startswith("global-default"))
    assert "alice" in row and "nodes" in row
    released.set()
    for thread in threads:
        thread.join(20)
    assert statuses == [403]
    metrics = admin.get("/metrics").body.decode()
    assert 'reason="time-out"} 1.0' in metrics
