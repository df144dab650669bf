"""Unusual requests to strategies and subresources."""

from datetime import UTC, datetime, timedelta

import pytest
from prometheus_client import REGISTRY

from control_plane.api.errors import StatusError
from control_plane.apiserver.registry.interface import DeleteOptions, ListOptions
from tests.component.apiserver.registry.registry_api import Api, admit, pod, run
from tests.support import certs


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [("uid", "earlier", "deleted and then recreated"), ("resourceVersion", "1", "might have been modified")],
)
async def test_eviction_with_a_failed_precondition_does_not_use_up_the_pdb(
    api: Api, field: str, value: str, message: str
) -> None:
    await api.create("pods", pod("p", nodeName="n"))
    await run(api, "p")
    await api.create("poddisruptionbudgets", {"metadata": {"name": "b"}, "spec": {"selector": {}}})
    status = {"observedGeneration": 1, "disruptionsAllowed": 3, "currentHealthy": 4, "desiredHealthy": 1}
    await api.patch("poddisruptionbudgets", "b", {"status": status}, subresource="status")
    eviction = {"metadata": {"name": "p"}, "deleteOptions": {"preconditions": {field: value}}}
    with pytest.raises(StatusError, match=message) as raised:
        await api.create_subresource("pods", "eviction", "p", eviction)
    assert raised.value.code == 409
    assert (await api.get("poddisruptionbudgets", "b"))["status"]["disruptionsAllowed"] == 3


async def test_system_priority_class_cannot_be_deleted(api: Api) -> None:
    group = "scheduling.k8s.io"
    for name, value in (("system-node-critical", 2_000_001_000), ("custom", 1)):
        await api.create("priorityclasses", {"metadata": {"name": name}, "value": value}, "", group=group)
    registry = api.registry("priorityclasses", group=group)
    with pytest.raises(StatusError, match="this is a system priority class and cannot be deleted"):
        await registry.delete(api.context(), "", "system-node-critical", DeleteOptions(), admit)
    await registry.delete(api.context(), "", "custom", DeleteOptions(), admit)
    assert [entry.name for entry in api.store.scan("priorityclasses")] == ["system-node-critical"]


async def test_pod_certificate_requests_can_be_selected_by_pod(api: Api) -> None:
    for name in ("a", "b"):
        request = {"metadata": {"name": name, "namespace": "default"}, "spec": {"podName": f"pod-{name}"}}
        request |= {"kind": "PodCertificateRequest", "apiVersion": "certificates.k8s.io/v1"}
        await api.store.create("podcertificaterequests", "default", name, request)
    registry = api.registry("podcertificaterequests", group="certificates.k8s.io")
    result = await registry.list(api.context(), "default", ListOptions(field_selector="spec.podName=pod-b"))
    assert [entry.name for entry in result.page.entries] == ["b"]


@pytest.mark.parametrize("field", ["dataSource", "dataSourceRef"])
async def test_pvc_that_was_stored_with_one_data_source_field_can_be_updated(api: Api, field: str) -> None:
    source = {"kind": "PersistentVolumeClaim", "name": "origin"}
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    spec |= {"volumeMode": "Filesystem", field: source}
    stored = {
        "kind": "PersistentVolumeClaim",
        "apiVersion": "v1",
        "metadata": {"name": "c", "namespace": "default", "uid": "u", "finalizers": ["example.com/a"]},
        "spec": spec,
        "status": {"phase": "Pending"},
    }
    await api.store.create("persistentvolumeclaims", "default", "c", stored)
    updated = await api.patch("persistentvolumeclaims", "c", {"metadata": {"finalizers": None}})
    assert updated["spec"][field] == source
    with pytest.raises(StatusError, match="immutable"):
        await api.patch("persistentvolumeclaims", "c", {"spec": {field: {"name": "other"}}})


@pytest.mark.parametrize(("hours", "honored"), [(1, 1), (2, 0)])
async def test_csr_duration_metrics_count_issued_certificate_once(api: Api, hours: int, honored: int) -> None:
    def counts() -> list[float]:
        name = "apiserver_certificates_registry_csr_{}_duration_total"
        return [
            REGISTRY.get_sample_value(name.format(kind), {"signerName": "other"}) or 0
            for kind in ("requested", "honored")
        ]

    key, now = certs.new_key(), datetime.now(UTC)
    spec = {"signerName": "example.com/a", "usages": ["client auth"], "expirationSeconds": 3600}
    spec["request"] = certs.base64_pem(certs.signing_request("jane", key))
    await api.create("certificatesigningrequests", {"metadata": {"name": "r"}, "spec": spec}, "")
    signed = certs.certificate("jane", key, not_before=now, not_after=now + timedelta(hours=hours))
    certificate = certs.base64_pem(signed)
    before = counts()
    for dry_run in (True, False, False):
        issued = {"status": {"certificate": certificate}}
        await api.patch("certificatesigningrequests", "r", issued, "", subresource="status", dry_run=dry_run)
    assert counts() == [before[0] + 1, before[1] + honored]


async def test_stray_key_error_during_an_update_is_not_reported_as_not_found(api, monkeypatch) -> None:
    created = await api.create("configmaps", {"metadata": {"name": "stray"}})

    async def update(*arguments, **options):
        raise KeyError("a bug")

    monkeypatch.setattr(api.store, "update", update)
    with pytest.raises(KeyError, match="a bug"):
        await api.put("configmaps", created | {"data": {"a": "b"}})
