"""The table of all resources and subresources that the API server serves.

It has the discovery data and the storage version. Both Event APIs share storage, as do both
HorizontalPodAutoscaler versions; `control_plane.api.conversion` converts between them.

As in Kubernetes 1.37, only GA versions are served by default. `OPT_IN_RESOURCES` has the beta versions that
`--runtime-config` can enable: those with the same form as the GA version, and `BETA_ONLY_RESOURCES`.

Source: kubernetes/kubernetes api/discovery/*.json (names, verbs, hashes),
pkg/kubeapiserver/default_storage_factory_builder.go (storage versions),
pkg/controlplane/apiserver/aggregator.go (group order).
"""

import base64
import hashlib
from collections.abc import Iterable
from typing import Final

import msgspec

from control_plane.api import meta, storage_prefixes

STANDARD_VERBS: Final = ("create", "delete", "deletecollection", "get", "list", "patch", "update", "watch")
READ_WRITE_VERBS: Final = ("get", "patch", "update")
CREATE_ONLY: Final = ("create",)
PROXY_VERBS: Final = ("create", "delete", "get", "patch", "update")
STREAM_VERBS: Final = ("create", "get")


class Subresource(msgspec.Struct, frozen=True):
    """A subresource such as `status` or `scale`. Its body's `kind` may be in another group."""

    name: str
    kind: meta.GroupVersionKind
    verbs: tuple[str, ...]


class Resource(msgspec.Struct, frozen=True):
    """One resource in one group and version.

    `storage_prefix` is the path below `/registry/`; it is empty for what is answered but never stored
    (reviews, bindings). `storage_version` is the `group/version` that etcd holds.
    """

    group: str
    version: str
    resource: str
    kind: str
    singular: str
    namespaced: bool
    short_names: tuple[str, ...]
    categories: tuple[str, ...]
    verbs: tuple[str, ...]
    subresources: tuple[Subresource, ...]
    storage_version: str
    storage_prefix: str
    #: For custom resources whose lists have a name of their own.
    list_name: str = ""

    @property
    def list_kind(self) -> str:
        return self.list_name or f"{self.kind}List"

    @property
    def api_version(self) -> str:
        return f"{self.group}/{self.version}" if self.group else self.version

    @property
    def gvk(self) -> meta.GroupVersionKind:
        return meta.GroupVersionKind(self.group, self.version, self.kind)

    @property
    def group_resource(self) -> str:
        """The name used in errors and RBAC messages, such as `deployments.apps` or `pods`."""
        return f"{self.resource}.{self.group}" if self.group else self.resource

    @property
    def is_stored(self) -> bool:
        return bool(self.storage_prefix)

    @property
    def needs_conversion(self) -> bool:
        """Whether etcd holds another version than the one served here."""
        return self.is_stored and self.storage_version != self.api_version

    @property
    def storage_version_hash(self) -> str:
        """Changes when the stored version does, so that clients can tell; empty for what is not stored."""
        if not self.is_stored:
            return ""
        group, _, version = self.storage_version.rpartition("/")
        digest = hashlib.sha256(f"{group}/{version}/{self.kind}".encode()).digest()
        return base64.b64encode(digest[:8]).decode()

    def subresource(self, name: str) -> Subresource | None:
        return next((entry for entry in self.subresources if entry.name == name), None)


class _ResourceBuilder:
    """Builds the resources of one group and version; only `_build_resource_table` uses it."""

    def __init__(self, group: str, version: str) -> None:
        self.group, self.version = group, version

    def subresource(
        self, name: str, kind: str, verbs: tuple[str, ...] = READ_WRITE_VERBS, group_version: str = ""
    ) -> Subresource:
        group, _, version = (group_version or f"{self.group}/{self.version}").rpartition("/")
        return Subresource(name, meta.GroupVersionKind(group, version, kind), verbs)

    def __call__(
        self,
        resource: str,
        kind: str,
        *extra: Subresource,
        short: str = "",
        namespaced: bool = True,
        status: bool = False,
        scale: bool = False,
        categories: str = "",
        verbs: tuple[str, ...] = STANDARD_VERBS,
        stored: bool = True,
        storage_version: str = "",
    ) -> Resource:
        subresources = list(extra)
        if status:
            subresources.append(self.subresource("status", kind))
        if scale:
            subresources.append(self.subresource("scale", "Scale", READ_WRITE_VERBS, "autoscaling/v1"))
        group_version = f"{self.group}/{self.version}" if self.group else self.version
        return Resource(
            self.group, self.version, resource, kind, kind.lower(), namespaced,
            tuple(short.split()), tuple(categories.split()), verbs,
            tuple(sorted(subresources, key=lambda entry: entry.name)),
            storage_version or group_version, storage_prefixes.storage_prefix(resource) if stored else "",
        )  # fmt: skip

    def review_resource(self, resource: str, kind: str, namespaced: bool = False) -> Resource:
        """Builds a create-only resource that is never stored."""
        return self(resource, kind, namespaced=namespaced, verbs=CREATE_ONLY, stored=False)


def _core_resources() -> Iterable[Resource]:
    resource = _ResourceBuilder("", "v1")
    yield resource("bindings", "Binding", verbs=CREATE_ONLY, stored=False)
    yield resource(
        "componentstatuses",
        "ComponentStatus",
        short="cs",
        namespaced=False,
        verbs=("get", "list"),
        stored=False,
    )
    yield resource("configmaps", "ConfigMap", short="cm")
    yield resource("endpoints", "Endpoints", short="ep")
    yield resource("events", "Event", short="ev")
    yield resource("limitranges", "LimitRange", short="limits")
    yield resource(
        "namespaces", "Namespace", resource.subresource("finalize", "Namespace", ("update",)),
        short="ns", namespaced=False, status=True,
        verbs=tuple(verb for verb in STANDARD_VERBS if verb != "deletecollection"),
    )  # fmt: skip
    yield resource(
        "nodes", "Node", resource.subresource("proxy", "NodeProxyOptions", PROXY_VERBS),
        short="no", namespaced=False, status=True,
    )  # fmt: skip
    yield resource("persistentvolumeclaims", "PersistentVolumeClaim", short="pvc", status=True)
    yield resource("persistentvolumes", "PersistentVolume", short="pv", namespaced=False, status=True)
    yield resource(
        "pods", "Pod",
        resource.subresource("attach", "PodAttachOptions", STREAM_VERBS),
        resource.subresource("binding", "Binding", CREATE_ONLY),
        resource.subresource("ephemeralcontainers", "Pod"),
        resource.subresource("eviction", "Eviction", CREATE_ONLY, "policy/v1"),
        resource.subresource("exec", "PodExecOptions", STREAM_VERBS),
        resource.subresource("log", "Pod", ("get",)),
        resource.subresource("portforward", "PodPortForwardOptions", STREAM_VERBS),
        resource.subresource("proxy", "PodProxyOptions", PROXY_VERBS),
        resource.subresource("resize", "Pod"),
        short="po", categories="all", status=True,
    )  # fmt: skip
    yield resource("podtemplates", "PodTemplate")
    yield resource(
        "replicationcontrollers", "ReplicationController",
        short="rc", categories="all", status=True, scale=True,
    )  # fmt: skip
    yield resource("resourcequotas", "ResourceQuota", short="quota", status=True)
    yield resource("secrets", "Secret")
    yield resource(
        "serviceaccounts", "ServiceAccount",
        resource.subresource("token", "TokenRequest", CREATE_ONLY, "authentication.k8s.io/v1"), short="sa",
    )  # fmt: skip
    yield resource(
        "services", "Service", resource.subresource("proxy", "ServiceProxyOptions", PROXY_VERBS),
        short="svc", categories="all", status=True,
    )  # fmt: skip


def _workload_resources() -> Iterable[Resource]:
    resource = _ResourceBuilder("apps", "v1")
    yield resource("controllerrevisions", "ControllerRevision")
    yield resource("daemonsets", "DaemonSet", short="ds", categories="all", status=True)
    yield resource("deployments", "Deployment", short="deploy", categories="all", status=True, scale=True)
    yield resource("replicasets", "ReplicaSet", short="rs", categories="all", status=True, scale=True)
    yield resource("statefulsets", "StatefulSet", short="sts", categories="all", status=True, scale=True)


def _event_and_review_resources() -> Iterable[Resource]:
    resource = _ResourceBuilder("events.k8s.io", "v1")
    yield resource("events", "Event", short="ev", storage_version="v1")
    resource = _ResourceBuilder("authentication.k8s.io", "v1")
    yield resource.review_resource("selfsubjectreviews", "SelfSubjectReview")
    yield resource.review_resource("tokenreviews", "TokenReview")
    resource = _ResourceBuilder("authorization.k8s.io", "v1")
    yield resource.review_resource("localsubjectaccessreviews", "LocalSubjectAccessReview", namespaced=True)
    yield resource.review_resource("selfsubjectaccessreviews", "SelfSubjectAccessReview")
    yield resource.review_resource("selfsubjectrulesreviews", "SelfSubjectRulesReview")
    yield resource.review_resource("subjectaccessreviews", "SubjectAccessReview")


def _autoscaling_and_batch_resources() -> Iterable[Resource]:
    for version in ("v2", "v1"):
        yield _ResourceBuilder("autoscaling", version)(
            "horizontalpodautoscalers", "HorizontalPodAutoscaler",
            short="hpa", categories="all", status=True, storage_version="autoscaling/v2",
        )  # fmt: skip
    resource = _ResourceBuilder("batch", "v1")
    yield resource("cronjobs", "CronJob", short="cj", categories="all", status=True)
    yield resource("jobs", "Job", categories="all", status=True)


def _cluster_resources() -> Iterable[Resource]:
    resource = _ResourceBuilder("certificates.k8s.io", "v1")
    yield resource(
        "certificatesigningrequests", "CertificateSigningRequest",
        resource.subresource("approval", "CertificateSigningRequest"),
        short="csr", namespaced=False, status=True,
    )  # fmt: skip
    yield resource(
        "clustertrustbundles",
        "ClusterTrustBundle",
        namespaced=False,
        storage_version="certificates.k8s.io/v1beta1",
    )
    yield resource(
        "podcertificaterequests", "PodCertificateRequest",
        status=True, storage_version="certificates.k8s.io/v1beta1",
    )  # fmt: skip
    resource = _ResourceBuilder("networking.k8s.io", "v1")
    yield resource("ingressclasses", "IngressClass", namespaced=False)
    yield resource("ingresses", "Ingress", short="ing", status=True)
    yield resource("ipaddresses", "IPAddress", short="ip", namespaced=False)
    yield resource("networkpolicies", "NetworkPolicy", short="netpol")
    yield resource("servicecidrs", "ServiceCIDR", namespaced=False, status=True)
    resource = _ResourceBuilder("policy", "v1")
    yield resource("poddisruptionbudgets", "PodDisruptionBudget", short="pdb", status=True)
    resource = _ResourceBuilder("rbac.authorization.k8s.io", "v1")
    yield resource("clusterrolebindings", "ClusterRoleBinding", namespaced=False)
    yield resource("clusterroles", "ClusterRole", namespaced=False)
    yield resource("rolebindings", "RoleBinding")
    yield resource("roles", "Role")
    resource = _ResourceBuilder("storage.k8s.io", "v1")
    yield resource("csidrivers", "CSIDriver", namespaced=False)
    yield resource("csinodes", "CSINode", namespaced=False, status=True)
    yield resource("csistoragecapacities", "CSIStorageCapacity")
    yield resource("storageclasses", "StorageClass", short="sc", namespaced=False)
    yield resource("volumeattachments", "VolumeAttachment", namespaced=False, status=True)
    yield resource("volumeattributesclasses", "VolumeAttributesClass", short="vac", namespaced=False)


def _extension_resources() -> Iterable[Resource]:
    resource = _ResourceBuilder("admissionregistration.k8s.io", "v1")
    extensions = "api-extensions"
    yield resource(
        "mutatingadmissionpolicies", "MutatingAdmissionPolicy", namespaced=False, categories=extensions
    )
    yield resource(
        "mutatingadmissionpolicybindings",
        "MutatingAdmissionPolicyBinding",
        namespaced=False,
        categories=extensions,
    )
    yield resource(
        "mutatingwebhookconfigurations",
        "MutatingWebhookConfiguration",
        namespaced=False,
        categories=extensions,
    )
    yield resource(
        "validatingadmissionpolicies", "ValidatingAdmissionPolicy",
        namespaced=False, categories=extensions, status=True,
    )  # fmt: skip
    yield resource(
        "validatingadmissionpolicybindings", "ValidatingAdmissionPolicyBinding",
        namespaced=False, categories=extensions,
    )  # fmt: skip
    yield resource(
        "validatingwebhookconfigurations",
        "ValidatingWebhookConfiguration",
        namespaced=False,
        categories=extensions,
    )
    resource = _ResourceBuilder("apiextensions.k8s.io", "v1")
    yield resource(
        "customresourcedefinitions", "CustomResourceDefinition",
        short="crd crds", namespaced=False, categories=extensions, status=True,
    )  # fmt: skip


def _system_resources() -> Iterable[Resource]:
    resource = _ResourceBuilder("scheduling.k8s.io", "v1")
    yield resource("priorityclasses", "PriorityClass", short="pc", namespaced=False)
    resource = _ResourceBuilder("coordination.k8s.io", "v1")
    yield resource("leases", "Lease")
    resource = _ResourceBuilder("node.k8s.io", "v1")
    yield resource("runtimeclasses", "RuntimeClass", namespaced=False)
    resource = _ResourceBuilder("discovery.k8s.io", "v1")
    yield resource("endpointslices", "EndpointSlice")
    resource = _ResourceBuilder("resource.k8s.io", "v1")
    yield resource("deviceclasses", "DeviceClass", namespaced=False)
    yield resource(
        "devicetaintrules", "DeviceTaintRule",
        namespaced=False, status=True, storage_version="resource.k8s.io/v1beta2",
    )  # fmt: skip
    yield resource("resourceclaims", "ResourceClaim", status=True)
    yield resource("resourceclaimtemplates", "ResourceClaimTemplate")
    yield resource("resourceslices", "ResourceSlice", namespaced=False)
    resource = _ResourceBuilder("flowcontrol.apiserver.k8s.io", "v1")
    yield resource("flowschemas", "FlowSchema", namespaced=False, status=True)
    yield resource("prioritylevelconfigurations", "PriorityLevelConfiguration", namespaced=False, status=True)
    resource = _ResourceBuilder("storagemigration.k8s.io", "v1")
    yield resource(
        "storageversionmigrations", "StorageVersionMigration",
        namespaced=False, status=True, storage_version="storagemigration.k8s.io/v1beta1",
    )  # fmt: skip


def _api_registration_resources() -> Iterable[Resource]:
    resource = _ResourceBuilder("apiregistration.k8s.io", "v1")
    yield resource(
        "apiservices", "APIService",
        namespaced=False, categories="api-extensions", status=True,
    )  # fmt: skip


def _build_resource_table() -> tuple[Resource, ...]:
    builders = (
        _core_resources, _api_registration_resources, _workload_resources, _event_and_review_resources,
        _autoscaling_and_batch_resources, _cluster_resources, _extension_resources, _system_resources,
    )  # fmt: skip
    return tuple(resource for build in builders for resource in build())


RESOURCES: Final[tuple[Resource, ...]] = _build_resource_table()
"""All resources, grouped by group and version in the order in which discovery shows them."""

GROUP_VERSIONS: Final[tuple[tuple[str, str], ...]] = tuple(
    dict.fromkeys((resource.group, resource.version) for resource in RESOURCES)
)
"""All served `(group, version)` pairs, the most important first; a group's first one is its preferred
version."""

_BETA_VERSIONS: Final = {
    ("admissionregistration.k8s.io", "v1beta1"): (
        "mutatingadmissionpolicies", "mutatingadmissionpolicybindings",
    ),
    ("certificates.k8s.io", "v1beta1"): ("clustertrustbundles",),
    ("resource.k8s.io", "v1beta2"): (
        "deviceclasses", "devicetaintrules", "resourceclaims", "resourceclaimtemplates", "resourceslices",
    ),
    ("storagemigration.k8s.io", "v1beta1"): ("storageversionmigrations",),
}  # fmt: skip


def _beta_only_resources() -> Iterable[Resource]:
    resource = _ResourceBuilder("scheduling.k8s.io", "v1beta1")
    yield resource("podgroups", "PodGroup", status=True)
    yield resource("workloads", "Workload")


BETA_ONLY_RESOURCES: Final[tuple[Resource, ...]] = tuple(_beta_only_resources())
"""Resources that have no GA version yet."""


def _copy_for_version(resource: Resource, version: str) -> Resource:
    subresources = tuple(
        msgspec.structs.replace(entry, kind=meta.GroupVersionKind(resource.group, version, entry.kind.kind))
        for entry in resource.subresources
    )
    return msgspec.structs.replace(resource, version=version, subresources=subresources)


OPT_IN_RESOURCES: Final[tuple[Resource, ...]] = (
    *(
        _copy_for_version(resource, version)
        for (group, version), names in _BETA_VERSIONS.items()
        for resource in RESOURCES
        if resource.group == group and resource.resource in names
    ),
    *BETA_ONLY_RESOURCES,
)
"""The resources that are served only if `--runtime-config` enables them."""

_STORAGE_RESOURCES_BY_KIND: Final = {
    (resource.group, resource.version, resource.kind): resource
    for resource in (*RESOURCES, *BETA_ONLY_RESOURCES)
}
_BY_RESOURCE: Final = {
    (resource.group, resource.version, resource.resource): resource
    for resource in (*RESOURCES, *OPT_IN_RESOURCES)
}
_BY_KIND: Final = {
    (resource.group, resource.version, resource.kind): resource
    for resource in (*RESOURCES, *OPT_IN_RESOURCES)
}


def lookup_resource(group: str, version: str, resource: str) -> Resource | None:
    """The resource with that plural name, or None if it cannot be served."""
    return _BY_RESOURCE.get((group, version, resource))


def resource_for_kind(group: str, version: str, kind: str) -> Resource | None:
    """The resource whose objects have that kind."""
    return _BY_KIND.get((group, version, kind))


def served_versions(group: str) -> tuple[str, ...]:
    """A group's served versions, the preferred one first."""
    return tuple(version for name, version in GROUP_VERSIONS if name == group)


def resources_in_group_version(group: str, version: str) -> tuple[Resource, ...]:
    """What one group and version serves, sorted by plural name."""
    matches = (resource for resource in RESOURCES if resource.group == group and resource.version == version)
    return tuple(sorted(matches, key=lambda resource: resource.resource))


def storage_resource(resource: Resource) -> Resource | None:
    """The served resource whose version is the stored one, or None where that version is not served."""
    group, _, version = resource.storage_version.rpartition("/")
    return _STORAGE_RESOURCES_BY_KIND.get((group, version, resource.kind))
