"""Gives every namespace a ``default`` ServiceAccount.

Source: kubernetes pkg/controller/serviceaccount/serviceaccounts_controller.go.
"""

from control_plane.api import v1
from control_plane.api.errors import StatusError
from control_plane.api.meta import is_deleting, name_of, namespace_of
from control_plane.api.resources import NAMESPACES, SERVICE_ACCOUNTS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.access.root_ca_publisher import is_creation_unnecessary
from control_plane.controller_manager.context import ControllerContext


class ServiceAccountsController:
    """Creates the ``default`` ServiceAccount in each namespace, and recreates it if deleted."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._controller: Controller[str] = Controller(
            "serviceaccount-controller", self.reconcile, workers=3, clock=context.clock
        )
        self._namespace_informer: Informer[v1.Namespace] = context.informers.informer(NAMESPACES)
        self._service_account_informer: Informer[v1.ServiceAccount] = context.informers.informer(
            SERVICE_ACCOUNTS
        )
        self._namespace_informer.add_handler(
            on_add=lambda obj: self._controller.enqueue(name_of(obj)),
            on_update=lambda _, new: self._controller.enqueue(name_of(new)),
        )
        self._service_account_informer.add_handler(
            on_delete=lambda obj: self._controller.enqueue(namespace_of(obj))
        )

    async def run(self) -> None:
        await self._namespace_informer.wait_for_sync()
        await self._service_account_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, namespace: str) -> float | None:
        namespace_obj = self._namespace_informer.lister.get(namespace)
        if (
            namespace_obj is None
            or is_deleting(namespace_obj)
            or self._service_account_informer.lister.get("default", namespace)
        ):
            return None
        body: v1.ServiceAccount = {
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": {"name": "default", "namespace": namespace},
        }
        try:
            await self._client.create(SERVICE_ACCOUNTS, body)
        except StatusError as error:
            if not is_creation_unnecessary(error):
                raise
        return None
