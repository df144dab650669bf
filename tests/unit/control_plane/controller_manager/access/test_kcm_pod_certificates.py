"""Old PodCertificateRequests are deleted, and the API server's CA has one ClusterTrustBundle."""

import asyncio
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import format_time
from control_plane.api.resources import (
    CERTIFICATE_SIGNING_REQUESTS,
    CLUSTER_TRUST_BUNDLES,
    POD_CERTIFICATE_REQUESTS,
)
from control_plane.client.informer import SharedInformerFactory
from control_plane.controller_manager.access import (
    csr_cleaner,
    pod_certificate_cleaner,
    trust_bundle_publisher,
)
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.client.fake_server import FakeServer, unavailable_error


class Server(FakeServer):
    async def delete(self, resource: Any, name: str, namespace: str = "", *, uid: str = "") -> None:
        self.fail("delete")
        self.remove(resource, name, namespace)

    def names(self, resource: Any) -> list[str]:
        return sorted(name for kind, _, name in self.objects if kind == resource.resource)


def context(server: Server, clock: FakeClock, **options: str) -> ControllerContext:
    factory = SharedInformerFactory(server, clock)  # type: ignore[arg-type]
    return ControllerContext(server, factory, clock, Options(**options))  # type: ignore[arg-type]


async def test_pod_certificate_requests_older_than_15_minutes_are_deleted() -> None:
    server, clock = Server(), FakeClock()
    for name, minutes in (("old", 15), ("young", 14)):
        stamp = format_time(clock.now() - timedelta(minutes=minutes))
        metadata = {"name": name, "namespace": "ns", "uid": name, "creationTimestamp": stamp}
        server.store(POD_CERTIFICATE_REQUESTS, {"metadata": metadata})
    ctx = context(server, clock)
    cleaner = pod_certificate_cleaner.PodCertificateRequestCleaner(ctx)
    tasks = [asyncio.create_task(work) for work in (ctx.informers.run(), cleaner.run())]
    await clock.advance(0)
    assert server.names(POD_CERTIFICATE_REQUESTS) == ["young"]
    await clock.advance(300)
    assert server.names(POD_CERTIFICATE_REQUESTS) == []
    for task in tasks:
        task.cancel()


async def test_serving_ca_has_one_cluster_trust_bundle_named_by_content(tmp_path: Path) -> None:
    file = tmp_path / "ca.crt"
    file.write_text("PEM")
    server, clock = Server(), FakeClock()
    spec = {"signerName": trust_bundle_publisher.SERVING, "trustBundle": "before"}
    server.store(CLUSTER_TRUST_BUNDLES, {"metadata": {"name": "kubernetes.io:x:old"}, "spec": spec})
    ctx = context(server, clock, root_ca_file=str(file))
    publisher = trust_bundle_publisher.ServingBundlePublisher(ctx)
    tasks = [asyncio.create_task(work) for work in (ctx.informers.run(), publisher.run())]
    await clock.advance(1)
    (name,) = server.names(CLUSTER_TRUST_BUNDLES)
    assert name == "kubernetes.io:kube-apiserver-serving:384fb9a44fabe158be2757b9"
    assert server.objects[CLUSTER_TRUST_BUNDLES.resource, "", name]["spec"] == {**spec, "trustBundle": "PEM"}
    for task in tasks:
        task.cancel()


@pytest.mark.parametrize(
    ("cleaner", "resource"),
    [
        (csr_cleaner.CsrCleaner, CERTIFICATE_SIGNING_REQUESTS),
        (pod_certificate_cleaner.PodCertificateRequestCleaner, POD_CERTIFICATE_REQUESTS),
    ],
)
async def test_csr_and_pod_certificate_cleaners_survive_unreachable_apiserver(
    cleaner: Any, resource: Any
) -> None:
    errors = [unavailable_error()]

    def fail_once(verb: str) -> None:
        if verb == "delete" and errors:
            raise errors.pop()

    server, clock = Server(), FakeClock()
    server.fail = fail_once
    stamp = format_time(clock.now() - timedelta(days=2))
    server.store(resource, {"metadata": {"name": "old", "uid": "old", "creationTimestamp": stamp}})
    ctx = context(server, clock)
    tasks = [asyncio.create_task(work) for work in (ctx.informers.run(), cleaner(ctx).run())]
    await clock.advance(0)
    assert not errors and server.names(resource) == ["old"]
    await clock.advance(3600)
    assert server.names(resource) == []
    for task in tasks:
        task.cancel()
