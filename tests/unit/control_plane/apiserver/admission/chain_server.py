"""An admission chain on a fake store, and a helper that sends an object through it."""

from typing import Any, cast

from control_plane.api.meta import GroupVersionKind
from control_plane.apiserver.admission import factory, manifests, plugin_order
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.authorization import factory as authorization
from control_plane.apiserver.endpoints.admission_conversion import Versions
from control_plane.apiserver.registry import manifests as registry_manifests
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from control_plane.apiserver.storage.interface import Store
from control_plane.apiserver.webhook.resolver import StoreResolver
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.apiserver.fake_store import FakeStore

ADMIN = UserInfo("admin", groups=("system:masters",))


class Server:
    """``store`` has the namespace ``shop`` with its default ServiceAccount."""

    def __init__(self, *enable: str) -> None:
        self.store = FakeStore()
        store = cast(Store, self.store)
        self.clock = FakeClock()
        self.chain = factory.build_admission(
            plugin_order.AdmissionOptions(enable_admission_plugins=enable),
            store,
            authorization.build_authorizer(["Node", "RBAC"], store),
            Versions(Catalog()),
            StoreResolver(store),
            manifests.ManifestDirectories(registry_manifests.check),
            self.clock,
        )
        self.store.put("namespaces", {"metadata": {"name": "shop"}})
        self.store.put("serviceaccounts", {"metadata": {"name": "default", "namespace": "shop", "uid": "u"}})
        self.context: RequestContext | None = None

    async def send(
        self,
        operation: Operation,
        resource: str,
        obj: dict[str, Any] | None,
        old: dict[str, Any] | None = None,
        *,
        group: str = "",
        user: UserInfo = ADMIN,
        namespace: str = "shop",
        name: str = "",
        dry_run: bool = False,
    ) -> Any:
        """Runs both admission phases as the endpoints do, and returns what would be stored."""
        attributes = admission_attributes(
            operation, resource, obj, old, group=group, user=user, namespace=namespace, name=name,
            dry_run=dry_run,
        )  # fmt: skip
        self.context = attributes.context
        await self.chain.mutate(attributes)
        await self.chain.validate(attributes)
        return attributes.object


def admission_attributes(
    operation: Operation,
    resource: str,
    obj: dict[str, Any] | None,
    old: dict[str, Any] | None = None,
    *,
    group: str = "",
    user: UserInfo = ADMIN,
    namespace: str = "shop",
    name: str = "",
    dry_run: bool = False,
) -> AdmissionAttributes:
    """``resource`` may name a subresource too: ``pods/resize``."""
    resource, _, subresource = resource.partition("/")
    info = RequestInfo(is_resource_request=True, path="", verb=operation.lower(), resource=resource)
    return AdmissionAttributes(
        operation=operation,
        context=RequestContext(info=info, user=user, dry_run=dry_run),
        group=group,
        version="v1",
        resource=resource,
        subresource=subresource,
        kind=GroupVersionKind(group, "v1", ""),
        namespace=namespace,
        name=name or ((obj or old or {}).get("metadata") or {}).get("name", ""),
        object=obj,
        old_object=old,
    )


KUBELET = UserInfo("system:node:n1", groups=("system:nodes",))


def pod(name: str = "web", **spec: Any) -> dict[str, Any]:
    spec.setdefault("containers", [{"name": "c", "image": "i"}])
    return {"metadata": {"name": name, "namespace": "shop"}, "spec": spec}
