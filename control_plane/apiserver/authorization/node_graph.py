"""Tracks which objects each node can access through its pods.

node ← pod ← secret, configmap, serviceaccount, resourceclaim, pvc ← pv ← secret; node ← volumeattachment,
resourceslice, podcertificaterequest. Edges are counted per node, so that a check is a dictionary lookup.

Source: kubernetes/plugin/pkg/auth/authorizer/node/{graph.go,graph_populator.go},
pkg/api/v1/{pod,persistentvolume}.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Any, Literal

import msgspec

from control_plane.api import node_storage, pod_references, projection
from control_plane.api.meta import Object
from control_plane.api.pod_references import containers_of as containers_of
from control_plane.api.pod_references import pod_config_maps as pod_config_maps
from control_plane.api.pod_references import pod_secrets as pod_secrets
from control_plane.apiserver.storage.interface import Event, Store

type Kind = Literal[
    "configmaps",
    "persistentvolumeclaims",
    "persistentvolumes",
    "podcertificaterequests",
    "pods",
    "resourceclaims",
    "resourceslices",
    "secrets",
    "serviceaccounts",
    "volumeattachments",
]
#: (kind, namespace, name)
type Vertex = tuple[str, str, str]
MIRROR_ANNOTATION = "kubernetes.io/config.mirror"
#: The volume types of PersistentVolumes with a ``secretRef``, which can name a namespace.
_VOLUME_SECRET_REFS = pod_references.SECRET_REF_VOLUMES
#: Secrets of a CSI volume that the kubelet reads (the others are read by controllers).
_CSI_SECRET_REFS = ("nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef")


class _Metadata(msgspec.Struct, frozen=True):
    uid: str = ""


class _Spec(msgspec.Struct, frozen=True):
    nodeName: str = ""
    resourceClaims: msgspec.Raw = msgspec.Raw()
    ephemeralContainers: msgspec.Raw = msgspec.Raw()


class _Status(msgspec.Struct, frozen=True):
    extendedResourceClaimStatus: msgspec.Raw = msgspec.Raw()


class _PodHead(msgspec.Struct, frozen=True):
    """Enough of a pod to see that its edges did not change; reading only this is ten times as fast."""

    metadata: _Metadata = _Metadata()
    spec: _Spec = _Spec()
    status: _Status = _Status()

    @property
    def has_changing_edges(self) -> bool:
        """ResourceClaims and ephemeral containers are added while the pod exists."""
        spec = self.spec
        return bool(
            spec.resourceClaims or spec.ephemeralContainers or self.status.extendedResourceClaimStatus
        )


#: What ``pod_vertices`` reads.
_POD_REFERENCES = ("spec", "status.resourceClaimStatuses", "status.extendedResourceClaimStatus")
_POD_HEAD_DECODER = msgspec.json.Decoder(_PodHead)


class _Pod(msgspec.Struct, frozen=True):
    uid: str
    node: str
    vertices: tuple[Vertex, ...]


class NodeGraph:
    """The graph of relations between nodes and objects, updated from the watch cache."""

    def __init__(self, store: Store) -> None:
        self._pods: dict[tuple[str, str], _Pod] = {}
        self._nodes_by_vertex: dict[Vertex, Counter[str]] = {}
        #: volume's name → its claim; (namespace, secret) → names of volumes
        self._pvc_by_volume: dict[str, tuple[str, str]] = {}
        self._secrets_by_pv: dict[str, tuple[tuple[str, str], ...]] = {}
        self._pvs_by_secret: dict[tuple[str, str], set[str]] = {}
        store.subscribe("pods", self._on_pod_event)
        store.subscribe("persistentvolumes", self._on_pv_event)
        store.subscribe("volumeattachments", self._on_volume_attachment)
        store.subscribe("resourceslices", self._on_resource_slice)
        store.subscribe("podcertificaterequests", self._on_certificate_request)

    def has_path(self, kind: Kind, namespace: str, name: str, node: str) -> bool:
        """Whether the object is related to ``node``."""
        nodes = self._nodes_by_vertex.get((kind, namespace, name))
        if nodes is not None and node in nodes:
            return True
        if kind == "persistentvolumes":
            claim = self._pvc_by_volume.get(name)
            return claim is not None and self.has_path("persistentvolumeclaims", *claim, node)
        if kind == "secrets":
            volumes = self._pvs_by_secret.get((namespace, name), ())
            return any(self.has_path("persistentvolumes", "", volume, node) for volume in volumes)
        return False

    def _on_pod_event(self, event: Event) -> None:
        entry = event.entry
        key = (entry.namespace, entry.name)
        if event.type == "DELETED" or b'"nodeName"' not in entry.data:
            self._drop_pod(key)
            return
        pod_header = _POD_HEAD_DECODER.decode(entry.data)
        existing_pod = self._pods.get(key)
        if not pod_header.spec.nodeName:
            if existing_pod is not None:
                self._drop_pod(key)
            return
        if (
            existing_pod is not None
            and existing_pod.uid == pod_header.metadata.uid
            and not pod_header.has_changing_edges
        ):
            # A pod's node never changes, and neither do the other references in its spec.
            return
        self._drop_pod(key)
        pod = projection.projection_for_paths(_POD_REFERENCES).decode(entry.data)
        vertices = tuple(dict.fromkeys(pod_vertices(pod)))
        for vertex in vertices:
            self._nodes_by_vertex.setdefault(vertex, Counter())[pod_header.spec.nodeName] += 1
        self._pods[key] = _Pod(pod_header.metadata.uid, pod_header.spec.nodeName, vertices)

    def _drop_pod(self, key: tuple[str, str]) -> None:
        pod = self._pods.pop(key, None)
        if pod is None:
            return
        for vertex in pod.vertices:
            self._remove_edge(vertex, pod.node)

    def _remove_edge(self, vertex: Vertex, node: str) -> None:
        nodes = self._nodes_by_vertex[vertex]
        nodes[node] -= 1
        if nodes[node] <= 0:
            del nodes[node]
        if not nodes:
            del self._nodes_by_vertex[vertex]

    def _on_pv_event(self, event: Event) -> None:
        name = event.entry.name
        self._pvc_by_volume.pop(name, None)
        for secret in self._secrets_by_pv.pop(name, ()):
            volumes = self._pvs_by_secret[secret]
            volumes.discard(name)
            if not volumes:
                del self._pvs_by_secret[secret]
        if event.type == "DELETED":
            return
        spec = event.entry.decode().get("spec") or {}
        claim = spec.get("claimRef")
        if not claim:
            return
        self._pvc_by_volume[name] = (claim.get("namespace") or "", claim.get("name") or "")
        secrets = tuple(dict.fromkeys(volume_secrets(spec)))
        if secrets:
            self._secrets_by_pv[name] = secrets
            for secret in secrets:
                self._pvs_by_secret.setdefault(secret, set()).add(name)

    def _on_volume_attachment(self, event: Event) -> None:
        spec = event.entry.decode().get("spec") or {}
        self._set_single_node_edge("volumeattachments", event, spec.get("nodeName") or "")

    def _on_resource_slice(self, event: Event) -> None:
        spec = event.entry.decode().get("spec") or {}
        self._set_single_node_edge("resourceslices", event, spec.get("nodeName") or "")

    def _on_certificate_request(self, event: Event) -> None:
        spec = event.entry.decode().get("spec") or {}
        self._set_single_node_edge("podcertificaterequests", event, spec.get("nodeName") or "")

    def _set_single_node_edge(self, kind: str, event: Event, node: str) -> None:
        vertex = (kind, event.entry.namespace, event.entry.name)
        self._nodes_by_vertex.pop(vertex, None)
        if event.type != "DELETED" and node:
            self._nodes_by_vertex[vertex] = Counter({node: 1})


def pod_vertices(pod: Object) -> Iterator[Vertex]:
    """Yields the objects that the pod gives its node access to."""
    metadata, spec = pod["metadata"], pod.get("spec") or {}
    namespace, name = metadata["namespace"], metadata["name"]
    yield ("pods", namespace, name)
    if MIRROR_ANNOTATION in (metadata.get("annotations") or {}):
        # A node writes mirror pods itself: they must not give it access to anything.
        return
    if spec.get("serviceAccountName"):
        yield ("serviceaccounts", namespace, spec["serviceAccountName"])
    for secret in pod_secrets(spec):
        yield ("secrets", namespace, secret)
    for config_map in pod_config_maps(spec):
        yield ("configmaps", namespace, config_map)
    for volume in spec.get("volumes") or ():
        if volume.get("persistentVolumeClaim"):
            yield (
                "persistentvolumeclaims",
                namespace,
                volume["persistentVolumeClaim"].get("claimName") or "",
            )
        elif "ephemeral" in volume:
            yield ("persistentvolumeclaims", namespace, f"{name}-{volume['name']}")
    for claim in pod_resource_claims(pod):
        yield ("resourceclaims", namespace, claim)


def pod_resource_claims(pod: Object) -> Iterator[str]:
    status = pod.get("status") or {}
    generated_names = {
        claim_status.get("name"): claim_status.get("resourceClaimName")
        for claim_status in status.get("resourceClaimStatuses") or ()
    }
    for claim in (pod.get("spec") or {}).get("resourceClaims") or ():
        name = claim.get("resourceClaimName") or generated_names.get(claim.get("name"))
        if name:
            yield name
    extended_claim_name = (status.get("extendedResourceClaimStatus") or {}).get("resourceClaimName")
    if extended_claim_name:
        yield extended_claim_name


def volume_secrets(spec: Any) -> Iterator[tuple[str, str]]:
    """(namespace, name) of the secrets of a claimed persistent volume that a kubelet reads."""
    if (spec.get("csi") or {}).get("driver") == node_storage.DRIVER:
        # That driver uses no Secrets, and nodes create its volumes. Earlier releases let them name any.
        return
    claim_namespace = (spec.get("claimRef") or {}).get("namespace") or ""
    azure_file = spec.get("azureFile") or {}
    if azure_file.get("secretName"):
        yield azure_file.get("secretNamespace") or claim_namespace, azure_file["secretName"]
    references = [(spec.get(volume_type) or {}).get("secretRef") for volume_type in _VOLUME_SECRET_REFS]
    references += [(spec.get("csi") or {}).get(field) for field in _CSI_SECRET_REFS]
    for reference in references:
        if reference and reference.get("name"):
            yield reference.get("namespace") or claim_namespace, reference["name"]
