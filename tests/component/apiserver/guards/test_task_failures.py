"""Each long-lived task of the API server comes back after an unexpected error, or the process exits."""

import base64
import json
import os
import re
import sys
import time

import pytest

from tests.component.apiserver.running_server import Launcher
from tests.component.apiserver.storage.encryption_config import etcd_flags
from tests.support import task_failures

_EVENTS = "/api/v1/namespaces/default/events"


def _encryption(directory):
    keys = [{"name": "k", "secret": base64.b64encode(os.urandom(32)).decode()}]
    resources = [{"resources": ["secrets"], "providers": [{"secretbox": {"keys": keys}}]}]
    content = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
    (directory / "encryption.json").write_text(json.dumps(content | {"resources": resources}))
    return str(directory / "encryption.json")


@pytest.mark.tier2
@pytest.mark.parametrize("datastore", ["sqlite", "etcd"])
def test_no_task_stays_dead_in_a_running_api_server(tmp_path, request, datastore):
    launch, record = Launcher(tmp_path), tmp_path / "kube-apiserver"
    request.addfinalizer(launch.close)
    launch.program = [sys.executable, "-P", task_failures.__file__, str(tmp_path), "kube-apiserver"]
    flags = {
        "encryption_provider_config": _encryption(tmp_path),
        "encryption_provider_config_automatic_reload": "true",
        "event_ttl": "1s",
        "datastore": f"sqlite:///{tmp_path}/state.db",
    }
    if datastore == "etcd":
        flags |= etcd_flags(request.getfixturevalue("etcd"))
    server = launch(**flags)
    record.touch()
    while not task_failures.read(record.read_text())[2]:
        if server.process.poll() is not None:
            assert "injected by a test" in server.log
            server = launch(**flags)
        time.sleep(0.1)
    failed, dead, _ = task_failures.read(record.read_text())
    assert dead == []
    loops = ["_trim_history_periodically", "_retry_unreadable_values", "_watch_backend"]
    loops += ["_monitor_member"] if datastore == "etcd" else ["_run_expiry_loop"]
    assert [name for name in loops if name not in str(failed)] == []
    event = {
        "metadata": {"name": "e"},
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": "p"},
    }
    assert server.admin.post(_EVENTS, event).status == 201
    while server.admin.get(f"{_EVENTS}/e").status != 404 or server.admin.get("/readyz").status != 200:
        time.sleep(0.2)
    assert re.search(rb"kubeforge_task_failures_total [1-9]", server.admin.get("/metrics").body)
    assert server.stop() == 0
