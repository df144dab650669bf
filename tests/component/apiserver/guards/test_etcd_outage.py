"""An API server whose etcd stops responding and then recovers."""

import json
import signal
import threading
import time
from collections.abc import Callable
from typing import Any

from tests.component.apiserver.running_server import Answer, Client, Launcher
from tests.component.conftest import Etcd


def _wait_for_status(send: Callable[[], Answer], status: int, seconds: float) -> Answer:
    deadline = time.monotonic() + seconds
    while (response := send()).status != status:
        assert time.monotonic() < deadline, response.body
        time.sleep(0.05)
    return response


def test_etcd_outage_fails_readiness_and_requests_then_recovers(launch: Launcher, etcd: Etcd) -> None:
    server = launch(
        datastore=None,
        etcd_servers=etcd.members[0].endpoint,
        etcd_cafile=etcd.pki.cafile,
        etcd_certfile=etcd.pki.certfile,
        etcd_keyfile=etcd.pki.keyfile,
        request_timeout="6s",
        etcd_readycheck_timeout="1s",
    )
    admin: Client = server.admin
    events: list[dict[str, Any]] = []
    watching = threading.Event()

    def watch() -> None:
        path = "/api/v1/namespaces/default/configmaps?watch=1&timeoutSeconds=60"
        with admin.open("GET", path) as response:
            watching.set()
            for line in response:
                events.append(json.loads(line))
                if events[-1]["object"]["metadata"]["name"] == "after":
                    return

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    assert watching.wait(10)
    assert admin.post("/api/v1/namespaces/default/configmaps", {"metadata": {"name": "before"}}).status == 201
    assert 'apiserver_storage_size_bytes{storage_cluster_id="etcd-0"}' in admin.get("/metrics").body.decode()
    member = etcd.members[0]
    member.signal(signal.SIGSTOP)
    try:
        readyz = _wait_for_status(lambda: admin.get("/readyz"), 500, 10)
        assert b"[-]etcd" in readyz.body
        # Alive all the same for who restarts dead servers only by the other checks.
        assert admin.get("/livez?exclude=etcd").status == 200
        for send in (
            lambda: admin.get("/api/v1/namespaces/default/configmaps"),
            lambda: admin.post("/api/v1/namespaces/default/configmaps", {"metadata": {"generateName": "x-"}}),
        ):
            rejected = send()
            assert rejected.status in (500, 503, 504) and rejected.json["kind"] == "Status"
        cached = admin.get("/api/v1/namespaces/default/configmaps?resourceVersion=0")
        assert cached.status == 200 and "before" in {
            item["metadata"]["name"] for item in cached.json["items"]
        }
    finally:
        member.signal(signal.SIGCONT)
    _wait_for_status(lambda: admin.get("/readyz"), 200, 20)
    created = _wait_for_status(
        lambda: admin.post("/api/v1/namespaces/default/configmaps", {"metadata": {"name": "after"}}), 201, 20
    )
    thread.join(20)
    assert not thread.is_alive()
    # The watch has not been broken: it saw both, in order, and nothing twice.
    names = [event["object"]["metadata"]["name"] for event in events if event["type"] == "ADDED"]
    assert names[-1] == "after" and names.count("before") == 1
    assert events[-1]["object"]["metadata"]["resourceVersion"] == created.json["metadata"]["resourceVersion"]
