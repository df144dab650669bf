"""Publishes the cluster's CA in the kube-root-ca.crt ConfigMap of every namespace.

Source: kubernetes pkg/controller/certificates/rootcacertpublisher.
"""

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import annotations_of, is_deleting, name_of, namespace_of, with_metadata
from control_plane.api.resources import CONFIG_MAPS, NAMESPACES
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import is_namespace_terminating

ROOT_CA = "kube-root-ca.crt"
_DESCRIPTION_KEY = "kubernetes.io/description"
_DESCRIPTION = (
    "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints "
    "such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across "
    "distributions of Kubernetes clusters."
)


def is_creation_unnecessary(error: StatusError) -> bool:
    """Returns whether the object already exists, or its namespace is terminating or gone."""
    return is_not_found(error) or is_already_exists(error) or is_namespace_terminating(error)


class RootCaPublisher:
    """Publishes the API server's CA as a ConfigMap in every namespace. Keys are namespace names."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._root_ca_pem = context.options.read_root_ca().decode()
        self._controller: Controller[str] = Controller(
            "root-ca-certificate-publisher-controller", self.reconcile, workers=3, clock=context.clock
        )
        self._namespace_informer: Informer[v1.Namespace] = context.informers.informer(NAMESPACES)
        self._config_map_informer: Informer[v1.ConfigMap] = context.informers.informer(
            CONFIG_MAPS, field_selector=f"metadata.name={ROOT_CA}"
        )
        self._namespace_informer.add_handler(
            on_add=lambda obj: self._controller.enqueue(name_of(obj)),
            on_update=lambda _, new: self._controller.enqueue(name_of(new)),
        )
        self._config_map_informer.add_handler(
            on_update=lambda _, new: self._controller.enqueue(namespace_of(new)),
            on_delete=lambda obj: self._controller.enqueue(namespace_of(obj)),
        )

    async def run(self) -> None:
        await self._namespace_informer.wait_for_sync()
        await self._config_map_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, namespace: str) -> float | None:
        namespace_obj = self._namespace_informer.lister.get(namespace)
        if namespace_obj is None or is_deleting(namespace_obj):
            return None
        current_config_map = self._config_map_informer.lister.get(ROOT_CA, namespace)
        annotations = {_DESCRIPTION_KEY: _DESCRIPTION}
        data = {"ca.crt": self._root_ca_pem}
        if current_config_map is None:
            body: v1.ConfigMap = {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": ROOT_CA, "namespace": namespace, "annotations": annotations},
                "data": data,
            }
            try:
                await self._client.create(CONFIG_MAPS, body)
            except StatusError as error:
                if not is_creation_unnecessary(error):
                    raise
        elif current_config_map.get("data") != data or not annotations_of(current_config_map).get(
            _DESCRIPTION_KEY
        ):
            described_config_map = with_metadata(
                current_config_map, annotations={**annotations_of(current_config_map), **annotations}
            )
            await self._client.update(CONFIG_MAPS, {**described_config_map, "data": data})
        return None
