"""A storage version migration survives transient errors, and waits for an unknown resource."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.bootstrap import storage_migration
from tests.component.apiserver.registry.registry_api import Api

_MIGRATIONS = {"resource": "storageversionmigrations", "group": "storagemigration.k8s.io"}
_SUCCEEDED = ("Succeeded", "Migration completed")
_RETRIED = ("Running", "The migration is running, 1/1 objects not yet migrated; transient error: injected")
_FAILED = ("Failed", "1/1 not yet migrated. migration encountered unhandled error: default/a: injected")


@pytest.mark.parametrize(
    ("code", "states"),
    [
        *((code, [_RETRIED, _SUCCEEDED]) for code in (429, 500, 503, 504)),
        (409, [_SUCCEEDED, _SUCCEEDED]),
        (422, [_FAILED, _FAILED]),
    ],
)
async def test_migration_is_retried_after_a_transient_error(api: Api, monkeypatch, code, states) -> None:
    async def state(name: str) -> tuple[str, str]:
        conditions = (await api.get(name=name, namespace="", **_MIGRATIONS))["status"]["conditions"]
        return next((item["type"], item["message"]) for item in conditions if item["status"] == "True")

    async def fail_once(*arguments, **keywords):
        monkeypatch.undo()
        raise StatusError(code, "Conflict" if code == 409 else "", "injected")

    await api.create("configmaps", {"metadata": {"name": "a"}})
    for plural in ("configmaps", "secrets"):
        migration = {
            "metadata": {"name": plural},
            "spec": {"resource": {"resource": plural, "group": ""}},
        }
        await api.create(obj=migration, namespace="", **_MIGRATIONS)
    monkeypatch.setattr(api.registry("configmaps"), "update", fail_once)
    migrator = storage_migration.Migrator(api.store, api.registries.catalog, api.clock)
    resource = api.registries.catalog.find_resource(version="v1", **_MIGRATIONS)
    for expected in states:
        await migrator._run_pending_migrations(resource.storage_prefix)
        assert (await state("configmaps"), await state("secrets")) == (expected, _SUCCEEDED)


async def test_migration_of_an_unknown_resource_fails_after_a_minute(api: Api) -> None:
    spec = {"resource": {"group": "example.com", "resource": "widgets"}}
    await api.create(obj={"metadata": {"name": "m"}, "spec": spec}, namespace="", **_MIGRATIONS)
    migrator = storage_migration.Migrator(api.store, api.registries.catalog, api.clock)
    resource = api.registries.catalog.find_resource(version="v1", **_MIGRATIONS)

    async def messages_after(seconds: float) -> dict[str, str]:
        await api.clock.advance(seconds)
        await migrator._run_pending_migrations(resource.storage_prefix)
        migration = await api.get(name="m", namespace="", **_MIGRATIONS)
        return {item["type"]: item["message"] for item in migration["status"]["conditions"]}

    assert await messages_after(59) == {"Running": "The migration is running"}
    assert await messages_after(1) == {
        "Running": "Migration completed",
        "Failed": "resource widgets.example.com is not stored here",
    }
