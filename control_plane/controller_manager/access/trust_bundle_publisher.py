"""Publishes the API server's serving CA as a ClusterTrustBundle.

Source: kubernetes pkg/controller/certificates/clustertrustbundlepublisher.
"""

import hashlib
from typing import Final

from control_plane.api import v1
from control_plane.api.meta import name_of, uid_of
from control_plane.api.resources import CLUSTER_TRUST_BUNDLES
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext

SERVING: Final = "kubernetes.io/kube-apiserver-serving"

#: How often to check whether an older API server has been replaced by one that serves ClusterTrustBundles.
_UNSERVED_RETRY_SECONDS = 10.0


class ServingBundlePublisher:
    """Publishes the API server's serving CA as one ClusterTrustBundle, named by its hash."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._trust_anchors_pem = context.options.read_root_ca().decode()
        self._controller: Controller[str] = Controller(
            "kube-apiserver-serving-clustertrustbundle-publisher-controller",
            self.reconcile,
            workers=1,
            clock=context.clock,
        )
        selector = f"spec.signerName={SERVING}"
        self._trust_bundle_informer: Informer[v1.ClusterTrustBundle] = context.informers.informer(
            CLUSTER_TRUST_BUNDLES, field_selector=selector
        )
        self._trust_bundle_informer.on_change(lambda _: self._controller.enqueue(SERVING))

    async def run(self) -> None:
        await self._trust_bundle_informer.wait_for_sync()
        self._controller.enqueue(SERVING)
        await self._controller.run()

    async def reconcile(self, signer: str) -> float | None:
        if not self._trust_bundle_informer.is_served:
            return _UNSERVED_RETRY_SECONDS
        digest = hashlib.sha256(self._trust_anchors_pem.encode()).digest()[:12].hex()
        name = f"{signer.replace('/', ':')}:{digest}"
        spec: v1.ClusterTrustBundleSpec = {"signerName": signer, "trustBundle": self._trust_anchors_pem}
        existing_bundle = self._trust_bundle_informer.lister.get(name)
        if existing_bundle is None:
            body: v1.ClusterTrustBundle = {
                "apiVersion": "certificates.k8s.io/v1",
                "kind": "ClusterTrustBundle",
                "metadata": {"name": name},
                "spec": spec,
            }
            self._trust_bundle_informer.cache_own_write(
                await self._client.create(CLUSTER_TRUST_BUNDLES, body)
            )
        elif existing_bundle["spec"] != spec:
            self._trust_bundle_informer.cache_own_write(
                await self._client.update(CLUSTER_TRUST_BUNDLES, {**existing_bundle, "spec": spec})
            )
        for bundle in self._trust_bundle_informer.lister.list():
            if name_of(bundle) != name:
                await self._client.delete(CLUSTER_TRUST_BUNDLES, name_of(bundle), uid=uid_of(bundle))
        return None
