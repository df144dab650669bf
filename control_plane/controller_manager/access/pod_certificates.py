"""Cleans up PodCertificateRequests and publishes the API server's CA for projected volumes.

Source: kubernetes pkg/controller/certificates/{cleaner/pcrcleaner.go,clustertrustbundlepublisher}.
"""

from __future__ import annotations

import hashlib
import logging
from typing import Final

from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object, metadata, name_of, namespace_of, parse_time, uid_of
from control_plane.api.resources import CLUSTER_TRUST_BUNDLES, POD_CERTIFICATE_REQUESTS
from control_plane.client.controller import Controller
from control_plane.client.rest import Unavailable
from control_plane.component_base.flags import read_file
from control_plane.controller_manager.context import ControllerContext

log = logging.getLogger(__name__)

SERVING: Final = "kubernetes.io/kube-apiserver-serving"
_RETENTION_SECONDS: Final = 15 * 60.0
_EVERY_SECONDS: Final = 5 * 60.0


class PodCertificateRequestCleaner:
    """Deletes requests after 15 minutes, by which time the kubelet has stored any certificate."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._requests = context.informers.informer(POD_CERTIFICATE_REQUESTS)

    async def run(self) -> None:
        await self._requests.wait_for_sync()
        while True:
            await self.clean()
            await self._clock.sleep(_EVERY_SECONDS)

    async def clean(self) -> None:
        for request in self._requests.lister.list():
            age = self._clock.now() - parse_time(metadata(request)["creationTimestamp"])
            if age.total_seconds() < _RETENTION_SECONDS:
                continue
            name, namespace = name_of(request), namespace_of(request)
            try:
                await self._client.delete(POD_CERTIFICATE_REQUESTS, name, namespace, uid=uid_of(request))
            except (StatusError, Unavailable) as error:
                if not is_not_found(error):
                    log.warning("request %s/%s could not be deleted: %s", namespace, name, error)


class ServingBundlePublisher:
    """Publishes the API server's serving CA as one ClusterTrustBundle, named by its hash."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._anchors = read_file(context.options.root_ca_file, "root-ca-file").decode()
        self._controller: Controller[str] = Controller(
            "kube-apiserver-serving-clustertrustbundle-publisher-controller",
            self.reconcile,
            workers=1,
            clock=context.clock,
        )
        selector = f"spec.signerName={SERVING}"
        self._bundles = context.informers.informer(CLUSTER_TRUST_BUNDLES, field_selector=selector)
        self._bundles.on_change(lambda _: self._controller.enqueue(SERVING))

    async def run(self) -> None:
        await self._bundles.wait_for_sync()
        self._controller.enqueue(SERVING)
        await self._controller.run()

    async def reconcile(self, signer: str) -> float | None:
        digest = hashlib.sha256(self._anchors.encode()).digest()[:12].hex()
        name = f"{signer.replace('/', ':')}:{digest}"
        spec = {"signerName": signer, "trustBundle": self._anchors}
        found = self._bundles.lister.get(name)
        if found is None:
            body: Object = {
                "apiVersion": "certificates.k8s.io/v1",
                "kind": "ClusterTrustBundle",
                "metadata": {"name": name},
                "spec": spec,
            }
            self._bundles.learn(await self._client.create(CLUSTER_TRUST_BUNDLES, body))
        elif found["spec"] != spec:
            self._bundles.learn(await self._client.update(CLUSTER_TRUST_BUNDLES, {**found, "spec": spec}))
        for other in self._bundles.lister.list():
            if name_of(other) != name:
                await self._client.delete(CLUSTER_TRUST_BUNDLES, name_of(other))
        return None
