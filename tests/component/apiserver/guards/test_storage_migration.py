"""Storage version migration rewrites objects in the current format on request."""

import base64
import time
from pathlib import Path
from typing import Any

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.running_server import Client, Launcher, RunningServer
from tests.support.waiting import eventually

_PATH = "/apis/storagemigration.k8s.io/v1/storageversionmigrations"


def _wait_for_migration(admin: Client, name: str) -> dict[str, Any]:
    deadline = time.monotonic() + 60
    while True:
        migration = admin.get(f"{_PATH}/{name}").json
        conditions = {item["type"]: item for item in (migration.get("status") or {}).get("conditions") or ()}
        if "Succeeded" in conditions or "Failed" in conditions:
            return {**migration["status"], "by_type": conditions}
        assert time.monotonic() < deadline, migration
        time.sleep(0.05)


def test_storage_migration_encrypts_plaintext_objects(launch: Launcher, tmp_path: Path) -> None:
    store = tmp_path / "store.sqlite"
    server = launch(datastore=f"sqlite:///{store}")
    secret = {"metadata": {"name": "s"}, "stringData": {"password": "in-plain-text"}}
    before = server.admin.post("/api/v1/namespaces/default/secrets", secret).json
    server.stop()
    config = tmp_path / "encryption.yaml"
    key = base64.b64encode(b"k" * 32).decode()
    config.write_text(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n"
        "- resources: [secrets]\n  providers:\n"
        f"  - aescbc: {{keys: [{{name: one, secret: {key}}}]}}\n  - identity: {{}}\n"
    )
    server = launch(datastore=f"sqlite:///{store}", encryption_provider_config=str(config))
    admin = server.admin
    migration = {"metadata": {"name": "m"}, "spec": {"resource": {"group": "", "resource": "secrets"}}}
    assert admin.post(_PATH, migration).status == 201
    status = _wait_for_migration(admin, "m")
    assert status["by_type"]["Succeeded"]["reason"] == "StorageVersionMigrationSucceeded"
    assert status["by_type"]["Running"]["status"] == "False" and status["resourceVersion"]
    after = admin.get("/api/v1/namespaces/default/secrets/s").json
    assert after["data"] == before["data"]
    assert after["metadata"]["resourceVersion"] != before["metadata"]["resourceVersion"]
    second_migration = {**migration, "metadata": {"name": "again"}}
    assert admin.post(_PATH, second_migration).status == 201
    _wait_for_migration(admin, "again")
    # What is as it should be is not written.
    version = admin.get("/api/v1/namespaces/default/secrets/s").json["metadata"]["resourceVersion"]
    assert version == after["metadata"]["resourceVersion"]


def test_storage_migration_trims_crd_stored_versions(apiserver: RunningServer) -> None:
    admin, crd = apiserver.admin, crds.crd(crds.crd_version("v1"), crds.crd_version("v2", storage=False))
    group, path = crd["spec"]["group"], f"{crds.CRDS}/{crd['metadata']['name']}"
    tabs = f"{crds.create(admin, crd)}/namespaces/default/crontabs"
    before = admin.post(tabs, crds.crontab("a", f"{group}/v1")).json["metadata"]["resourceVersion"]
    versions = [crds.crd_version("v1", storage=False), crds.crd_version("v2")]
    assert admin.merge_patch(path, {"spec": {"versions": versions}}).json["status"]["storedVersions"] == [
        "v1",
        "v2",
    ]
    admin.post(
        _PATH, {"metadata": {"name": "tabs"}, "spec": {"resource": {"group": group, "resource": "crontabs"}}}
    )
    assert "Succeeded" in _wait_for_migration(admin, "tabs")["by_type"]
    assert admin.get(f"{tabs}/a").json["metadata"]["resourceVersion"] != before
    status = admin.get(path).json["status"]
    assert status["storedVersions"] == ["v2"]
    assert status["conditions"][-1]["reason"] == "MigrationSucceeded"


def test_storage_migration_waits_for_a_crd_that_is_created_later(apiserver: RunningServer) -> None:
    admin, crd = apiserver.admin, crds.crd(crds.crd_version("v1"))
    spec = {"resource": {"group": crd["spec"]["group"], "resource": "crontabs"}}
    assert admin.post(_PATH, {"metadata": {"name": "early"}, "spec": spec}).status == 201
    eventually(lambda: admin.get(f"{_PATH}/early").json.get("status"), "the first attempt")
    crds.create(admin, crd)
    # Another migration saves the wait for the next resync.
    assert admin.post(_PATH, {"metadata": {"name": "later"}, "spec": spec}).status == 201
    assert "Succeeded" in _wait_for_migration(admin, "early")["by_type"]
