"""The Node authorizer, which limits a kubelet to its own objects and those that its pods need.

Request bodies are checked by the NodeRestriction admission plugin.

Source: kubernetes/plugin/pkg/auth/authorizer/node/node_authorizer.go, pkg/auth/nodeidentifier.
"""

from collections.abc import Callable
from typing import Final

from control_plane.apiserver.authorization import interface, rules, selector_requirements
from control_plane.apiserver.authorization.bootstrap_policy import cluster_roles
from control_plane.apiserver.authorization.node_graph import Kind, NodeGraph
from control_plane.apiserver.request import UserInfo
from control_plane.apiserver.storage.interface import Store

USER_PREFIX = "system:node:"
GROUP = "system:nodes"
LEASE_NAMESPACE = "kube-node-lease"
ALLOW: Final = interface.Decision("allow")

Attributes = interface.AuthorizationAttributes


def node_identity(user: UserInfo) -> tuple[str, bool]:
    """The node's name and whether the user is a node at all."""
    if not user.name.startswith(USER_PREFIX) or GROUP not in user.groups:
        return "", False
    return user.name[len(USER_PREFIX) :], True


def _no_opinion(reason: str = "") -> interface.Decision:
    return interface.Decision("no-opinion", reason)


_NO_RELATIONSHIP = "no relationship found between node"


class NodeAuthorizer:
    """Authorizes kubelets by the node graph.

    The cache is refreshed before a denial, because the kubelet may have seen its pod on another API server.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.graph = NodeGraph(store)
        self._node_rules = tuple(rules.compile_rule(rule) for rule in cluster_roles.NODE_RULES)
        self._handlers_by_resource: dict[tuple[str, str], Callable[[str, Attributes], interface.Decision]] = {
            ("", "secrets"): lambda node, attrs: self._authorize_read_namespaced_object(
                node, "secrets", attrs
            ),
            ("", "configmaps"): lambda node, attrs: self._authorize_read_namespaced_object(
                node, "configmaps", attrs
            ),
            ("", "persistentvolumeclaims"): self._authorize_pvc,
            ("", "persistentvolumes"): lambda node, attrs: self._authorize_get(
                node, "persistentvolumes", attrs
            ),
            ("resource.k8s.io", "resourceclaims"): lambda node, attrs: self._authorize_get(
                node, "resourceclaims", attrs
            ),
            ("storage.k8s.io", "volumeattachments"): lambda node, attrs: self._authorize_get(
                node, "volumeattachments", attrs
            ),
            ("", "serviceaccounts"): self._authorize_service_account,
            ("coordination.k8s.io", "leases"): self._authorize_lease,
            ("storage.k8s.io", "csinodes"): self._authorize_csi_node,
            ("resource.k8s.io", "resourceslices"): self._authorize_resource_slice,
            ("certificates.k8s.io", "podcertificaterequests"): self._authorize_pod_certificate_request,
            ("", "nodes"): self._authorize_node,
            ("", "pods"): self._authorize_pod,
        }

    async def authorize(self, attributes: Attributes) -> interface.Decision:
        node, is_node = node_identity(attributes.user)
        if not is_node:
            return _no_opinion()
        if not node:
            return _no_opinion(f'unknown node for user "{attributes.user.name}"')
        if attributes.is_resource_request:
            handler = self._handlers_by_resource.get((attributes.group, attributes.resource))
            if handler is not None:
                decision = handler(node, attributes)
                if decision.reason.startswith(_NO_RELATIONSHIP):
                    await self._store.wait_until_fresh()
                    decision = handler(node, attributes)
                return decision
        return ALLOW if self._is_allowed_by_node_rules(attributes) else _no_opinion()

    def rules_for(self, user: UserInfo, namespace: str) -> interface.Rules:
        """Returns an incomplete result for nodes, whose permissions depend on their pods."""
        if not node_identity(user)[1]:
            return interface.Rules([], [], False)
        return interface.Rules([], [], True, "node authorizer does not support user rule resolution")

    def _is_allowed_by_node_rules(self, attrs: Attributes) -> bool:
        if not attrs.is_resource_request:
            return False
        full_resource = f"{attrs.resource}/{attrs.subresource}" if attrs.subresource else attrs.resource
        return any(
            rule.matches_resource(attrs.verb, attrs.group, full_resource, attrs.subresource)
            for rule in self._node_rules
        )

    def _authorize_related_object(self, node: str, kind: Kind, attrs: Attributes) -> interface.Decision:
        if not attrs.name:
            return _no_opinion("No Object name found")
        if self.graph.has_path(kind, attrs.namespace, attrs.name, node):
            return ALLOW
        return _no_opinion(f"{_NO_RELATIONSHIP} '{node}' and this object")

    def _authorize_get(self, node: str, kind: Kind, attrs: Attributes) -> interface.Decision:
        if attrs.verb != "get":
            return _no_opinion("can only get individual resources of this type")
        if attrs.subresource:
            return _no_opinion("cannot get subresource")
        return self._authorize_related_object(node, kind, attrs)

    def _authorize_read_namespaced_object(
        self, node: str, kind: Kind, attrs: Attributes
    ) -> interface.Decision:
        if attrs.verb not in ("get", "list", "watch"):
            return _no_opinion("can only read resources of this type")
        if attrs.subresource:
            return _no_opinion("cannot read subresource")
        if not attrs.namespace:
            return _no_opinion("can only read namespaced object of this type")
        return self._authorize_related_object(node, kind, attrs)

    def _authorize_pvc(self, node: str, attrs: Attributes) -> interface.Decision:
        if attrs.subresource == "status":
            if attrs.verb not in ("update", "patch"):
                return _no_opinion("can only get/update/patch this type")
            return self._authorize_related_object(node, "persistentvolumeclaims", attrs)
        return self._authorize_get(node, "persistentvolumeclaims", attrs)

    def _authorize_service_account(self, node: str, attrs: Attributes) -> interface.Decision:
        if attrs.verb == "get" and not attrs.subresource:
            # Kubelet credential providers read the annotations of the accounts of their pods.
            return self._authorize_related_object(node, "serviceaccounts", attrs)
        if attrs.verb != "create" or not attrs.name:
            return _no_opinion("can only create tokens for individual service accounts")
        if attrs.subresource != "token":
            return _no_opinion("can only create token subresource of serviceaccount")
        return self._authorize_related_object(node, "serviceaccounts", attrs)

    def _authorize_lease(self, node: str, attrs: Attributes) -> interface.Decision:
        if attrs.verb not in ("get", "create", "update", "patch", "delete"):
            return _no_opinion("can only get, create, update, patch, or delete a node lease")
        if attrs.namespace != LEASE_NAMESPACE:
            return _no_opinion(f'can only access leases in the "{LEASE_NAMESPACE}" system namespace')
        if attrs.verb != "create" and attrs.name != node:
            return _no_opinion("can only access node lease with the same name as the requesting node")
        return ALLOW

    def _authorize_csi_node(self, node: str, attrs: Attributes) -> interface.Decision:
        if attrs.subresource == "status":
            return _no_opinion("CSINode status access requires CSIVolumeHealth feature")
        if attrs.subresource:
            return _no_opinion("cannot authorize CSINode subresources")
        if attrs.verb not in ("get", "create", "update", "patch", "delete"):
            return _no_opinion("can only get, create, update, patch, or delete a CSINode")
        if attrs.verb != "create" and attrs.name != node:
            return _no_opinion("can only access CSINode with the same name as the requesting node")
        return ALLOW

    def _authorize_resource_slice(self, node: str, attrs: Attributes) -> interface.Decision:
        if attrs.subresource:
            return _no_opinion("cannot authorize ResourceSlice subresources")
        if attrs.verb == "create":
            return ALLOW
        if attrs.verb in ("get", "update", "patch", "delete"):
            return self._authorize_related_object(node, "resourceslices", attrs)
        if attrs.verb in ("watch", "list", "deletecollection"):
            if selector_requires_value(attrs, ("spec.nodeName",), node):
                return ALLOW
            return _no_opinion(
                "can only list/watch/deletecollection resourceslices with nodeName field selector"
            )
        return _no_opinion(
            "only the following verbs are allowed for a ResourceSlice: "
            "get, watch, list, create, update, patch, delete, deletecollection"
        )

    def _authorize_pod_certificate_request(self, node: str, attrs: Attributes) -> interface.Decision:
        if attrs.subresource:
            return _no_opinion("cannot authorize PodCertificateRequest subresources")
        if attrs.verb == "create":
            # NodeRestriction checks which pod the certificate is for.
            return ALLOW
        if attrs.verb == "get":
            return self._authorize_related_object(node, "podcertificaterequests", attrs)
        if attrs.verb in ("list", "watch"):
            if selector_requires_value(attrs, ("spec.nodeName",), node):
                return ALLOW
            return _no_opinion("can only list/watch podcertificaterequests with spec.nodeName field selector")
        return _no_opinion("can only create, get, list or watch podcertificaterequests")

    def _authorize_node(self, node: str, attrs: Attributes) -> interface.Decision:
        if attrs.subresource == "":
            if attrs.verb in ("create", "update", "patch"):
                return ALLOW
            if attrs.verb in ("get", "list", "watch"):
                if attrs.name == node:
                    return ALLOW
                if not attrs.name:
                    return _no_opinion(f"node '{node}' cannot read all nodes, only its own Node object")
                return _no_opinion(f"node '{node}' cannot read '{attrs.name}', only its own Node object")
        elif attrs.subresource == "status" and attrs.verb in ("update", "patch"):
            return ALLOW
        return _no_opinion()

    def _authorize_pod(self, node: str, attrs: Attributes) -> interface.Decision:
        if attrs.subresource == "":
            if attrs.verb == "get":
                return self._authorize_get(node, "pods", attrs)
            if attrs.verb in ("list", "watch"):
                if selector_requires_value(attrs, ("spec.nodeName",), node):
                    return ALLOW
                if attrs.name:
                    return self._authorize_related_object(node, "pods", attrs)
                return _no_opinion("can only list/watch pods with spec.nodeName field selector")
            if attrs.verb in ("create", "delete"):
                return ALLOW
        elif (attrs.subresource == "status" and attrs.verb in ("update", "patch")) or (
            attrs.subresource == "eviction" and attrs.verb == "create"
        ):
            return ALLOW
        return _no_opinion()


def selector_requires_value(attributes: Attributes, fields: tuple[str, ...], value: str) -> bool:
    """Whether the selector requires one of the fields to equal ``value``."""
    return any(
        requirement.key in fields and requirement.operator == "=" and requirement.values == (value,)
        for requirement in selector_requirements.field_requirements(attributes)
    )
