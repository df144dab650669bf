"""The per-resource context that the verb handlers share."""

from collections.abc import Mapping

import msgspec

from control_plane.api import errors, meta, scheme
from control_plane.api.meta import Object
from control_plane.apiserver import http
from control_plane.apiserver.admission.interface import Admission, AdmissionAttributes, Operation
from control_plane.apiserver.authorization.interface import Authorizer, forbidden_error
from control_plane.apiserver.endpoints import (
    extra_permissions,
    negotiation,
    representations,
    representations_protobuf,
)
from control_plane.apiserver.registry.catalog import Columns
from control_plane.apiserver.registry.interface import Registry
from control_plane.apiserver.registry.managed_fields import FieldManager
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry, Store


class Target(msgspec.Struct, frozen=True):
    """A resource or subresource with its registry, admission chain and output options.

    ``columns`` and ``custom`` describe a custom resource. ``deprecation`` is the warning for each request.
    ``fields`` tracks managed fields, if any. ``authorizer`` checks updates that create an object.
    """

    registry: Registry
    admission: Admission
    resource: scheme.Resource
    columns: Columns | None = None
    deprecation: str = ""
    protobuf: bool = False
    fields: FieldManager | None = None
    authorizer: Authorizer | None = None
    custom: bool = False
    store: Store | None = None

    def cached_entry(self, context: RequestContext) -> Entry | None:
        """The cached object that the request names, also for a subresource. It may be slightly stale."""
        if self.store is None or not context.info.name or not self.resource.storage_prefix:
            return None
        try:
            return self.store.peek(
                self.resource.storage_prefix, self.storage_namespace(context), context.info.name
            )
        except ValueError:  # Its CRD has just been deleted.
            return None

    def negotiate_format(
        self,
        request: http.Request,
        query: Mapping[str, list[str]],
        *,
        is_list: bool = False,
        watch: bool = False,
    ) -> negotiation.ResponseFormat:
        """Negotiates the response format.

        Raises: StatusError 406.
        """
        create_only = self.registry.verbs == {"create"}
        return negotiation.negotiate_resource_format(
            request.headers,
            query,
            is_list=is_list,
            watch=watch,
            protobuf=self.protobuf,
            transforms=negotiation.NO_TABLE if create_only else negotiation.ALL_TRANSFORMS,
        )

    def renderer(self, form: negotiation.ResponseFormat) -> representations.Renderer:
        if form.media == negotiation.PROTOBUF:
            return representations_protobuf.ProtobufRenderer(
                self.registry.kind, self.resource, form, self.columns
            )
        return representations.Renderer(self.registry.kind, self.resource, form, self.columns)

    @property
    def namespaced(self) -> bool:
        return self.resource.namespaced

    def storage_namespace(self, context: RequestContext) -> str:
        """Returns the storage namespace, which is empty for cluster-scoped kinds, including Namespaces."""
        return context.info.namespace if self.resource.namespaced else ""

    async def authorize_creation(self, context: RequestContext) -> None:
        """Requires the ``create`` permission for an update or patch that creates the object.

        Source: handlers/create.go (withAuthorization).
        """
        if self.authorizer is None:
            raise errors.internal_error("no authorizer provided, unable to authorize a create on update")
        attributes = extra_permissions.attributes_for_create_verb(context)
        decision = await self.authorizer.authorize(attributes)
        if decision.allowed:
            return
        if decision.error:
            raise errors.internal_error(decision.error)
        raise forbidden_error(attributes, decision.reason)

    async def authorize_unsafe_delete(self, context: RequestContext) -> None:
        """Deleting an unreadable object skips finalizers and admission, so it needs its own permission.

        Source: handlers/delete.go (authorizeUnsafeDelete).
        """
        info, verb = context.info, "unsafe-delete-ignore-read-errors"
        context.audit_annotations["apiserver.k8s.io/unsafe-delete-ignore-read-error"] = ""
        if self.authorizer is None:
            raise errors.internal_error("no authorizer provided, unable to authorize unsafe delete")
        decision = await self.authorizer.authorize(
            msgspec.structs.replace(extra_permissions.attributes_for_create_verb(context), verb=verb)
        )
        if not decision.allowed:
            detail = f'not permitted to do "{verb}", reason: {decision.reason}'
            raise errors.forbidden(info.resource, info.name, detail, info.group)

    def admission_attributes(
        self,
        operation: Operation,
        context: RequestContext,
        new: Object | None,
        old: Object | None,
        operation_options: Object | None = None,
    ) -> AdmissionAttributes:
        info = context.info
        name = info.name or (meta.name_of(new) if new is not None else "")
        return AdmissionAttributes(
            operation=operation,
            context=context,
            group=info.group,
            version=info.version,
            resource=info.resource,
            subresource=info.subresource,
            kind=self.registry.kind,
            namespace=info.namespace,
            name=name,
            object=new,
            old_object=old,
            options=operation_options or {},
        )
