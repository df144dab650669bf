"""Grants the node gateways read access to only the Secrets and ConfigMaps that they need."""

from collections.abc import Collection, Iterable

from control_plane.api import node_credentials, v1
from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import name_of, namespace_of
from control_plane.api.resources import ROLE_BINDINGS, ROLES
from control_plane.client.informer import Informer
from control_plane.client.rest import Client

LABELS = {"app.kubernetes.io/managed-by": "kubeforge-gateway"}


def role_and_binding(
    namespace: str,
    secrets: Iterable[str],
    name: str,
    config_maps: Iterable[str] = (),
    nodes: Iterable[str] | None = None,
) -> tuple[v1.Role, v1.RoleBinding]:
    """Builds a Role for the named objects and a RoleBinding for the gateways of ``nodes``, or for all."""
    meta: v1.ObjectMeta = {"name": name, "namespace": namespace, "labels": LABELS}
    api = "rbac.authorization.k8s.io"
    rules: list[v1.PolicyRule] = [
        {
            "apiGroups": [""],
            "resources": [resource],
            "verbs": ["get", "list", "watch"],
            "resourceNames": sorted(set(names)),
        }
        for resource, names in (("secrets", secrets), ("configmaps", config_maps))
        if names
    ]
    subjects = (
        [("Group", "system:gateways")]
        if nodes is None
        else [("User", node_credentials.GATEWAY_USER_PREFIX + node) for node in sorted(nodes)]
    )
    role: v1.Role = {"apiVersion": f"{api}/v1", "kind": "Role", "metadata": meta, "rules": rules}
    binding: v1.RoleBinding = {
        "apiVersion": f"{api}/v1",
        "kind": "RoleBinding",
        "metadata": meta,
        "roleRef": {"apiGroup": api, "kind": "Role", "name": name},
        "subjects": [{"apiGroup": api, "kind": kind, "name": subject} for kind, subject in subjects],
    }
    return role, binding


class CertificateAccess:
    """Maintains a Role and RoleBinding called ``name`` in each namespace. ``roles`` must be synced."""

    def __init__(self, client: Client, roles: Informer[v1.Role], name: str) -> None:
        self._client = client
        self._role_informer = roles
        self._role_name = name
        #: The nodes that each namespace's RoleBinding is known to name.
        self._bound_namespaces: dict[str, frozenset[str] | None] = {}
        roles.add_handler(on_delete=self._on_role_deleted)

    def _on_role_deleted(self, role: v1.Role) -> None:
        # If the whole namespace was deleted, the RoleBinding is gone too.
        if name_of(role) == self._role_name:
            self._bound_namespaces.pop(namespace_of(role), None)

    async def grant_access(
        self,
        namespace: str,
        secrets: Collection[str],
        config_maps: Collection[str] = (),
        nodes: frozenset[str] | None = None,
    ) -> None:
        """Grants access to exactly these objects, or deletes the Role if there are none.

        ``nodes`` has the nodes that run the gateway, unless all do.

        Raises: StatusError, Unavailable.
        """
        current_role = self._role_informer.lister.get(self._role_name, namespace)
        if not secrets and not config_maps:
            self._bound_namespaces.pop(namespace, None)
            if current_role is not None:
                await self._revoke_access(namespace)
            return
        role, binding = role_and_binding(namespace, secrets, self._role_name, config_maps, nodes)
        if current_role is None:
            # The previous Role may have been deleted while its RoleBinding was being created.
            self._bound_namespaces.pop(namespace, None)
            self._role_informer.cache_own_write(await self._client.create(ROLES, role))
        elif current_role.get("rules") != role["rules"]:
            self._role_informer.cache_own_write(
                await self._client.update(ROLES, {**current_role, "rules": role["rules"]})
            )
        if namespace not in self._bound_namespaces or self._bound_namespaces[namespace] != nodes:
            self._bound_namespaces.pop(namespace, None)  # The write may fail after it has taken effect.
            await self._write_binding(binding)
            self._bound_namespaces[namespace] = nodes

    async def _write_binding(self, binding: v1.RoleBinding) -> None:
        try:
            await self._client.create(ROLE_BINDINGS, binding)
        except StatusError as error:
            if not is_already_exists(error):
                raise
            current: v1.RoleBinding = await self._client.get(
                ROLE_BINDINGS, self._role_name, namespace_of(binding)
            )
            if (current.get("subjects") or []) != binding["subjects"]:
                await self._client.update(ROLE_BINDINGS, {**current, "subjects": binding["subjects"]})

    async def _revoke_access(self, namespace: str) -> None:
        for resource in (ROLE_BINDINGS, ROLES):
            try:
                await self._client.delete(resource, self._role_name, namespace)
            except StatusError as error:
                if not is_not_found(error):
                    raise
