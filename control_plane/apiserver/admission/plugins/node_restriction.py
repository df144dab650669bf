"""The NodeRestriction plugin, which limits the objects that a kubelet can modify.

Source: kubernetes/plugin/pkg/admission/noderestriction/admission.go,
k8s.io/kubelet/pkg/apis/well_known_labels.go.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping

from control_plane.api import certificate_names, errors, meta, v1
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.admission.plugins import node_storage_restriction, pod_certificate_restriction
from control_plane.apiserver.authorization import interface as authorization
from control_plane.apiserver.authorization import node, node_graph

NODE_RESTRICTION_LABELS = "node-restriction.kubernetes.io"
_ALLOWED_LABELS = frozenset(
    (
        "kubernetes.io/hostname",
        "topology.kubernetes.io/zone",
        "topology.kubernetes.io/region",
        "failure-domain.beta.kubernetes.io/zone",
        "failure-domain.beta.kubernetes.io/region",
        "node.kubernetes.io/instance-type",
        "beta.kubernetes.io/instance-type",
        "kubernetes.io/os",
        "kubernetes.io/arch",
        "beta.kubernetes.io/os",
        "beta.kubernetes.io/arch",
    )
)
_ALLOWED_NAMESPACES = ("kubelet.kubernetes.io", "node.kubernetes.io")
_PVC_STATUS_FIELDS = ("capacity", "conditions", "allocatedResources", "allocatedResourceStatuses")
#: Volume types and projected volume sources that need API objects.
#: Source: pkg/api/pod/util.go (HasAPIObjectReference).
_VOLUME_REFERENCES = {
    "configMap": "configmaps (via configmap volumes)",
    "secret": "secrets (via secret volumes)",
    "csi": "csidrivers (via CSI volumes)",
    "glusterfs": "endpoints (via glusterFS volumes)",
    "persistentVolumeClaim": "persistentvolumeclaims",
    "ephemeral": "persistentvolumeclaims (via ephemeral volumes)",
    "azureFile": "secrets (via azureFile volumes)",
}
_SOURCE_REFERENCES = {
    "configMap": "configmaps (via projected volumes)",
    "secret": "secrets (via projected volumes)",
    "serviceAccountToken": "serviceaccounts (via projected volumes)",
    "clusterTrustBundle": "clustertrustbundles",
    "podCertificate": "podcertificates",
}
_PERSISTENT_VOLUMES = ("", "persistentvolumes")

type Check = Callable[[str, AdmissionAttributes], Awaitable[None]]


class NodeRestriction(plugin.Plugin):
    """Restricts a kubelet to its own Node and Lease, its pods and their credentials and volumes.

    It changes nothing, but runs in the mutating phase to see what the kubelet sent. Webhooks run later, and
    may set what the kubelet must not, such as a protected label.
    """

    name = "NodeRestriction"

    def __init__(self, cache: objects.Objects, authorizer: authorization.Authorizer) -> None:
        self._object_cache = cache
        self._authorizer = authorizer
        self._admit_funcs_by_resource: dict[tuple[str, str], Check] = {
            ("", "pods"): self._admit_pod,
            ("", "nodes"): self._admit_node,
            ("", "persistentvolumeclaims"): self._admit_pvc_status,
            ("", "serviceaccounts"): self._admit_service_account_token,
            ("coordination.k8s.io", "leases"): self._admit_lease,
            ("storage.k8s.io", "csinodes"): self._admit_csi_node,
            ("resource.k8s.io", "resourceslices"): self._admit_resource_slice,
            ("certificates.k8s.io", "certificatesigningrequests"): self._admit_csr,
            ("certificates.k8s.io", "podcertificaterequests"): self._admit_pod_certificate_request,
        }

    def is_mutating(self, target: plugin.Target, operation: Operation) -> bool:
        key = (target.group, target.resource)
        return operation != "CONNECT" and (key in self._admit_funcs_by_resource or key == _PERSISTENT_VOLUMES)

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        if (attributes.group, attributes.resource) == _PERSISTENT_VOLUMES:
            await node_storage_restriction.check_new_volume(self._object_cache, attributes)
            return
        user = attributes.context.user
        name, is_node = node.node_identity(user)
        if not is_node:
            return
        if not name:
            raise plugin.forbidden_error(attributes, f'could not determine node from user "{user.name}"')
        await self._admit_funcs_by_resource[attributes.group, attributes.resource](name, attributes)

    # -- pods

    async def _admit_pod(self, name: str, attributes: AdmissionAttributes) -> None:
        if attributes.subresource == "status":
            self._admit_pod_status(name, attributes)
        elif attributes.subresource == "eviction":
            pod = await self._object_cache.get("pods", attributes.namespace, attributes.name)
            if pod is None:
                raise errors.not_found("pods", attributes.name)
            if (pod.get("spec") or {}).get("nodeName") != name:
                raise plugin.forbidden_error(
                    attributes, f"node {name} can only evict pods with spec.nodeName set to itself"
                )
        elif attributes.subresource:
            raise plugin.forbidden_error(
                attributes,
                f'unexpected pod subresource "{attributes.subresource}", '
                "only 'status' and 'eviction' are allowed",
            )
        elif attributes.operation == "CREATE":
            await self._admit_mirror_pod(name, attributes)
        elif attributes.operation == "DELETE":
            old_pod = attributes.old_object or await self._object_cache.get(
                "pods", attributes.namespace, attributes.name
            )
            if old_pod is None:
                raise errors.not_found("pods", attributes.name)
            if (old_pod.get("spec") or {}).get("nodeName") != name:
                raise plugin.forbidden_error(
                    attributes, f'node "{name}" can only delete pods with spec.nodeName set to itself'
                )
        else:
            raise plugin.forbidden_error(
                attributes,
                f'unexpected operation "{attributes.operation}", node "{name}" can only create and delete '
                "mirror pods",
            )

    def _admit_pod_status(self, name: str, attributes: AdmissionAttributes) -> None:
        old, new = attributes.old_object or {}, attributes.object or {}
        if attributes.operation != "UPDATE":
            raise plugin.forbidden_error(attributes, f'unexpected operation "{attributes.operation}"')
        if (old.get("spec") or {}).get("nodeName") != name:
            raise plugin.forbidden_error(
                attributes,
                f'node "{name}" can only update pod status for pods with spec.nodeName set to itself',
            )
        if dict(meta.labels_of(old)) != dict(meta.labels_of(new)):
            raise plugin.forbidden_error(attributes, f'node "{name}" cannot update labels through pod status')
        old_statuses, new_statuses = (
            (obj.get("status") or {}).get("resourceClaimStatuses") or [] for obj in (old, new)
        )
        if old_statuses != new_statuses:
            raise plugin.forbidden_error(attributes, f'node "{name}" cannot update resource claim statues')
        old_statuses, new_statuses = (
            (obj.get("status") or {}).get("extendedResourceClaimStatus") or {} for obj in (old, new)
        )
        if old_statuses != new_statuses:
            raise plugin.forbidden_error(
                attributes, f'node "{name}" cannot update extended resource claim status'
            )

    async def _admit_mirror_pod(self, name: str, attributes: AdmissionAttributes) -> None:
        pod = attributes.object or {}
        spec = pod.get("spec") or {}
        if node_graph.MIRROR_ANNOTATION not in meta.annotations_of(pod):
            raise plugin.forbidden_error(
                attributes,
                f'pod does not have "{node_graph.MIRROR_ANNOTATION}" annotation, '
                f'node "{name}" can only create mirror pods',
            )
        if spec.get("nodeName") != name:
            raise plugin.forbidden_error(
                attributes, f'node "{name}" can only create pods with spec.nodeName set to itself'
            )
        await self._admit_mirror_pod_owner(name, attributes, meta.owner_references(pod))
        for problem in _referenced_kinds(spec):
            raise plugin.forbidden_error(
                attributes, f'node "{name}" can not create pods that reference {problem}'
            )

    async def _admit_mirror_pod_owner(
        self, name: str, attributes: AdmissionAttributes, owners: list[v1.OwnerReference]
    ) -> None:
        error_prefix = f'node "{name}" can only create pods with'
        if len(owners) > 1:
            raise plugin.forbidden_error(attributes, f"{error_prefix} a single owner reference set to itself")
        owner = owners[0] if owners else {}
        if (owner.get("apiVersion"), owner.get("kind"), owner.get("name")) != ("v1", "Node", name):
            raise plugin.forbidden_error(attributes, f"{error_prefix} an owner reference set to itself")
        if not owner.get("controller"):
            raise plugin.forbidden_error(
                attributes, f"{error_prefix} a controller owner reference set to itself"
            )
        if owner.get("blockOwnerDeletion"):
            raise plugin.forbidden_error(
                attributes, f'node "{name}" must not set blockOwnerDeletion on an owner reference'
            )
        node_object = await self._object_cache.get("minions", "", name)
        if node_object is None:
            raise errors.not_found("nodes", name)
        if owner.get("uid") != meta.uid_of(node_object):
            raise plugin.forbidden_error(
                attributes,
                f"node {name} UID mismatch: expected {owner.get('uid')} got {meta.uid_of(node_object)}",
            )

    # -- the node itself

    async def _admit_node(self, name: str, attributes: AdmissionAttributes) -> None:
        requested_name = attributes.name or meta.name_of(attributes.object or {})
        if requested_name != name:
            raise plugin.forbidden_error(
                attributes, f'node "{name}" is not allowed to modify node "{requested_name}"'
            )
        new, old = attributes.object or {}, attributes.old_object or {}
        if attributes.operation == "CREATE":
            if (new.get("spec") or {}).get("configSource"):
                raise plugin.forbidden_error(
                    attributes, f'node "{name}" is not allowed to create pods with a non-nil configSource'
                )
            label_keys = _forbidden_labels(meta.labels_of(new), {})
            if label_keys:
                raise plugin.forbidden_error(
                    attributes,
                    f'node "{name}" is not allowed to set the following labels: {", ".join(label_keys)}',
                )
        elif attributes.operation == "UPDATE":
            old_spec, new_spec = old.get("spec") or {}, new.get("spec") or {}
            if new_spec.get("configSource") and new_spec["configSource"] != old_spec.get("configSource"):
                detail = f'node "{name}" is not allowed to update configSource to a new non-nil configSource'
                raise plugin.forbidden_error(attributes, detail)
            if (old_spec.get("taints") or []) != (new_spec.get("taints") or []):
                raise plugin.forbidden_error(attributes, f'node "{name}" is not allowed to modify taints')
            label_keys = _forbidden_labels(meta.labels_of(new), meta.labels_of(old))
            if label_keys:
                raise plugin.forbidden_error(
                    attributes, f"is not allowed to modify labels: {', '.join(label_keys)}"
                )
            if meta.owner_references(new) != meta.owner_references(old):
                raise plugin.forbidden_error(
                    attributes, f'node "{name}" is not allowed to modify ownerReferences'
                )

    # -- PVCs and service account tokens

    async def _admit_pvc_status(self, name: str, attributes: AdmissionAttributes) -> None:
        if attributes.subresource != "status":
            raise plugin.forbidden_error(attributes, "may only update PVC status")
        if attributes.operation != "UPDATE":
            raise plugin.forbidden_error(attributes, f'unexpected operation "{attributes.operation}"')
        if _pvc_immutable_fields(attributes.old_object or {}) != _pvc_immutable_fields(
            attributes.object or {}
        ):
            raise plugin.forbidden_error(
                attributes,
                f'node "{name}" is not allowed to update fields other than status.capacity and '
                "status.conditions",
            )

    async def _admit_service_account_token(self, name: str, attributes: AdmissionAttributes) -> None:
        if attributes.operation != "CREATE" or attributes.subresource != "token":
            return
        spec = (attributes.object or {}).get("spec") or {}
        bound_object_ref = spec.get("boundObjectRef") or {}
        if (bound_object_ref.get("apiVersion"), bound_object_ref.get("kind")) != (
            "v1",
            "Pod",
        ) or not bound_object_ref.get("name"):
            raise plugin.forbidden_error(attributes, "node requested token not bound to a pod")
        if not bound_object_ref.get("uid"):
            raise plugin.forbidden_error(attributes, "node requested token with a pod binding without a uid")
        pod = await self._object_cache.get("pods", attributes.namespace, bound_object_ref["name"])
        if pod is not None and not (pod.get("spec") or {}).get("nodeName"):
            # The kubelet may have seen the binding on another API server whose cache is ahead.
            await self._object_cache.store.wait_until_fresh()
            pod = await self._object_cache.get("pods", attributes.namespace, bound_object_ref["name"])
        if pod is None:
            raise errors.not_found("pods", bound_object_ref["name"])
        if bound_object_ref["uid"] != meta.uid_of(pod):
            raise plugin.forbidden_error(
                attributes,
                "the UID in the bound object reference "
                f"({bound_object_ref['uid']}) does not match the UID in record. "
                "The object might have been deleted and then recreated",
            )
        if (pod.get("spec") or {}).get("nodeName") != name:
            raise plugin.forbidden_error(
                attributes, "node requested token bound to a pod scheduled on a different node"
            )
        # No audience means the API server's, which the pod must ask for like any other.
        audience, *extra_audiences = spec.get("audiences") or ("",)
        if extra_audiences:
            raise plugin.forbidden_error(attributes, "node may only request 0 or 1 audiences")
        lookup_errors: list[str] = []
        if audience in self._pod_token_audiences(pod, lookup_errors):
            return
        if lookup_errors:
            causes = list(dict.fromkeys(lookup_errors))
            cause = causes[0] if len(causes) == 1 else f"[{', '.join(causes)}]"
            raise plugin.forbidden_error(attributes, f'error validating audience "{audience}": {cause}')
        if not await self._is_node_authorized(
            "request-serviceaccounts-token-audience", audience, attributes.name, attributes
        ):
            user = attributes.context.user.name
            detail = f'{user} is not authorized to request tokens for audience "{audience}"'
            raise plugin.forbidden_error(attributes, detail)

    async def _is_node_authorized(
        self, verb: str, resource: str, account: str, attributes: AdmissionAttributes
    ) -> bool:
        """Whether the node is authorized to request a credential that none of the pod's volumes mentions.

        Image credential providers need such tokens.
        """
        authz_attributes = authorization.AuthorizationAttributes(
            user=attributes.context.user,
            verb=verb,
            is_resource_request=True,
            group=attributes.group,
            version=attributes.version,
            resource=resource,
            namespace=attributes.namespace,
            name=account,
        )
        return (await self._authorizer.authorize(authz_attributes)).allowed

    def _pod_token_audiences(self, pod: Object, lookup_errors: list[str]) -> Iterator[str]:
        """Yields the token audiences that the pod's volumes or their CSI drivers request.

        ``lookup_errors`` gets a message for each object that a volume names but that does not exist.
        """
        for volume in (pod.get("spec") or {}).get("volumes") or ():
            for source in (volume.get("projected") or {}).get("sources") or ():
                if source.get("serviceAccountToken") is not None:
                    yield source["serviceAccountToken"].get("audience") or ""
            driver_name = (volume.get("csi") or {}).get("driver") or self._pvc_csi_driver(
                pod, volume, lookup_errors
            )
            driver = self._object_cache.peek("csidrivers", "", driver_name) if driver_name else None
            if driver_name and driver is None:
                lookup_errors.append(f'csidriver.storage.k8s.io "{driver_name}" not found')
            for request in ((driver or {}).get("spec") or {}).get("tokenRequests") or ():
                yield request.get("audience") or ""

    def _pvc_csi_driver(self, pod: Object, volume: Object, lookup_errors: list[str]) -> str:
        name = (volume.get("persistentVolumeClaim") or {}).get("claimName")
        if not name and "ephemeral" in volume:
            name = f"{meta.name_of(pod)}-{volume['name']}"
        claim = (
            self._object_cache.peek("persistentvolumeclaims", meta.namespace_of(pod), name) if name else None
        )
        volume_name = ((claim or {}).get("spec") or {}).get("volumeName")
        bound_volume = self._object_cache.peek("persistentvolumes", "", volume_name) if volume_name else None
        if name and claim is None:
            lookup_errors.append(f'persistentvolumeclaim "{name}" not found')
        elif name and bound_volume is None:
            lookup_errors.append(f'persistentvolume "{volume_name or ""}" not found')
        return str((((bound_volume or {}).get("spec") or {}).get("csi") or {}).get("driver") or "")

    # -- Leases, CSINodes, ResourceSlices and certificate requests

    async def _admit_lease(self, name: str, attributes: AdmissionAttributes) -> None:
        if attributes.namespace != node.LEASE_NAMESPACE:
            raise plugin.forbidden_error(
                attributes, f'can only access leases in the "{node.LEASE_NAMESPACE}" system namespace'
            )
        self._require_node_name(name, attributes, "node lease")

    async def _admit_csi_node(self, name: str, attributes: AdmissionAttributes) -> None:
        self._require_node_name(name, attributes, "CSINode")

    def _require_node_name(self, name: str, attributes: AdmissionAttributes, kind: str) -> None:
        object_name = attributes.name
        if attributes.operation == "CREATE":
            object_name = meta.name_of(attributes.object or {})
        if object_name != name:
            raise plugin.forbidden_error(
                attributes, f"can only access {kind} with the same name as the requesting node"
            )

    async def _admit_pod_certificate_request(self, name: str, attributes: AdmissionAttributes) -> None:
        """Allows a PodCertificateRequest only for a pod on this node and that pod's service account."""
        if attributes.operation != "CREATE":
            raise plugin.forbidden_error(attributes, f"unexpected operation {attributes.operation}")
        spec = (attributes.object or {}).get("spec") or {}
        pod_spec = await pod_certificate_restriction.requested_pod_spec(self._object_cache, name, attributes)
        pod_name, account_name = spec["podName"], spec["serviceAccountName"]
        signer = str(spec.get("signerName") or "")
        mounts_signer = any(
            (source.get("podCertificate") or {}).get("signerName") == signer
            for volume in pod_spec.get("volumes") or ()
            for source in (volume.get("projected") or {}).get("sources") or ()
        )
        verb = "request-serviceaccounts-podcertificate-signer"
        if not mounts_signer and not await self._is_node_authorized(
            verb, signer.replace("/", ":"), account_name, attributes
        ):
            raise plugin.forbidden_error(
                attributes,
                f'pod "{attributes.namespace}/{pod_name}" does not mount a podCertificate projected volume '
                f'for signer "{signer}"',
            )

    async def _admit_resource_slice(self, name: str, attributes: AdmissionAttributes) -> None:
        obj = attributes.object if attributes.operation == "CREATE" else attributes.old_object
        if obj is None:
            return
        if (obj.get("spec") or {}).get("nodeName") != name:
            verb = {"CREATE": "create", "UPDATE": "update"}.get(attributes.operation, "delete")
            raise plugin.forbidden_error(
                attributes, f"can only {verb} ResourceSlice with the same NodeName as the requesting node"
            )

    async def _admit_csr(self, name: str, attributes: AdmissionAttributes) -> None:
        spec = (attributes.object or {}).get("spec") or {}
        if attributes.operation != "CREATE" or spec.get("signerName") not in (
            "kubernetes.io/kubelet-serving",
            "kubernetes.io/kube-apiserver-client-kubelet",
        ):
            return
        try:
            identity = certificate_names.identity_of(certificate_names.parse_csr(spec))
        except ValueError as error:
            raise plugin.forbidden_error(attributes, f"unable to parse csr: {error}") from error
        if identity.common_name != node.USER_PREFIX + name:
            raise plugin.forbidden_error(
                attributes,
                "can only create a node CSR with CN=system:node:" + name,
            )


def _referenced_kinds(spec: Object) -> Iterator[str]:
    """Kinds of API objects that a pod refers to (a mirror pod must not)."""
    if spec.get("serviceAccountName"):
        yield "serviceaccounts"
    if any(True for _ in node_graph.pod_secrets(spec)):
        yield "secrets"
    if any(True for _ in node_graph.pod_config_maps(spec)):
        yield "configmaps"
    if spec.get("resourceClaims"):
        yield "resourceclaims"
    for volume in spec.get("volumes") or ():
        yield from (kind for field, kind in _VOLUME_REFERENCES.items() if volume.get(field) is not None)
        for source in (volume.get("projected") or {}).get("sources") or ():
            yield from (kind for field, kind in _SOURCE_REFERENCES.items() if source.get(field) is not None)


def _pvc_immutable_fields(claim: Object) -> Object:
    metadata = {
        k: v
        for k, v in (claim.get("metadata") or {}).items()
        if k not in ("resourceVersion", "managedFields")
    }
    status = {k: v for k, v in (claim.get("status") or {}).items() if k not in _PVC_STATUS_FIELDS}
    return {"metadata": metadata, "spec": claim.get("spec"), "status": status}


def _forbidden_labels(new: Mapping[str, str], old: Mapping[str, str]) -> list[str]:
    changed_keys = {key for key in {*new, *old} if new.get(key) != old.get(key)}
    return sorted(_restricted_label_keys(changed_keys))


def _restricted_label_keys(keys: Iterable[str]) -> Iterator[str]:
    for key in keys:
        namespace = key.partition("/")[0] if "/" in key else ""
        if _is_within_domain(namespace, NODE_RESTRICTION_LABELS) or (
            (_is_within_domain(namespace, "kubernetes.io") or _is_within_domain(namespace, "k8s.io"))
            and key not in _ALLOWED_LABELS
            and not any(
                _is_within_domain(namespace, allowed_domain) for allowed_domain in _ALLOWED_NAMESPACES
            )
        ):
            yield key


def _is_within_domain(namespace: str, domain: str) -> bool:
    return namespace == domain or namespace.endswith("." + domain)
