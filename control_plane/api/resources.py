"""The resources that components talk about, as constants for clients.

The full table of what the API server serves is ``scheme.RESOURCES``; this one is small, so that a component
need not load the scheme.
"""

import msgspec

from control_plane.api import url_paths


class GroupVersionResource(msgspec.Struct, frozen=True):
    """Where a resource lives: ``/api/v1`` for the core group, ``/apis/<group>/<version>`` otherwise."""

    group: str
    version: str
    resource: str
    kind: str
    namespaced: bool = True

    @property
    def api_version(self) -> str:
        return f"{self.group}/{self.version}" if self.group else self.version

    @property
    def prefix(self) -> str:
        return url_paths.group_version(self.group, self.version)

    def path(self, namespace: str = "", name: str = "", subresource: str = "") -> str:
        """URL path of the collection, of one object, or of a subresource of it.

        Raises: url_paths.InvalidPath.
        """
        path = self.prefix
        if self.namespaced and namespace:
            path += f"/namespaces/{url_paths.segment(namespace, 'namespace')}"
        path += f"/{url_paths.segment(self.resource, 'resource')}"
        if name or subresource:
            path += f"/{url_paths.segment(name, 'resource name')}"
        for part in subresource.split("/") if subresource else ():
            path += f"/{url_paths.segment(part, 'subresource')}"
        return path

    def object_path(self, namespace: str, name: str, subresource: str = "") -> str:
        """Like ``path``, but an empty name is an error and does not mean the whole collection."""
        if not name:
            raise url_paths.InvalidPath("resource name may not be empty")
        return self.path(namespace, name, subresource)


def _core_resource(resource: str, kind: str, namespaced: bool = True) -> GroupVersionResource:
    return GroupVersionResource("", "v1", resource, kind, namespaced)


PODS = _core_resource("pods", "Pod")
NODES = _core_resource("nodes", "Node", namespaced=False)
NAMESPACES = _core_resource("namespaces", "Namespace", namespaced=False)
SERVICES = _core_resource("services", "Service")
ENDPOINTS = _core_resource("endpoints", "Endpoints")
CONFIG_MAPS = _core_resource("configmaps", "ConfigMap")
SECRETS = _core_resource("secrets", "Secret")
SERVICE_ACCOUNTS = _core_resource("serviceaccounts", "ServiceAccount")
EVENTS = _core_resource("events", "Event")
LIMIT_RANGES = _core_resource("limitranges", "LimitRange")
RESOURCE_QUOTAS = _core_resource("resourcequotas", "ResourceQuota")
REPLICATION_CONTROLLERS = _core_resource("replicationcontrollers", "ReplicationController")
PERSISTENT_VOLUMES = _core_resource("persistentvolumes", "PersistentVolume", namespaced=False)
PERSISTENT_VOLUME_CLAIMS = _core_resource("persistentvolumeclaims", "PersistentVolumeClaim")
POD_TEMPLATES = _core_resource("podtemplates", "PodTemplate")

DEPLOYMENTS = GroupVersionResource("apps", "v1", "deployments", "Deployment")
REPLICA_SETS = GroupVersionResource("apps", "v1", "replicasets", "ReplicaSet")
DAEMON_SETS = GroupVersionResource("apps", "v1", "daemonsets", "DaemonSet")
STATEFUL_SETS = GroupVersionResource("apps", "v1", "statefulsets", "StatefulSet")
CONTROLLER_REVISIONS = GroupVersionResource("apps", "v1", "controllerrevisions", "ControllerRevision")
JOBS = GroupVersionResource("batch", "v1", "jobs", "Job")
CRON_JOBS = GroupVersionResource("batch", "v1", "cronjobs", "CronJob")
ENDPOINT_SLICES = GroupVersionResource("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice")
HORIZONTAL_POD_AUTOSCALERS = GroupVersionResource(
    "autoscaling", "v2", "horizontalpodautoscalers", "HorizontalPodAutoscaler"
)
LEASES = GroupVersionResource("coordination.k8s.io", "v1", "leases", "Lease")
POD_DISRUPTION_BUDGETS = GroupVersionResource("policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget")
NETWORK_POLICIES = GroupVersionResource("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy")
INGRESSES = GroupVersionResource("networking.k8s.io", "v1", "ingresses", "Ingress")
INGRESS_CLASSES = GroupVersionResource("networking.k8s.io", "v1", "ingressclasses", "IngressClass", False)
SERVICE_CIDRS = GroupVersionResource("networking.k8s.io", "v1", "servicecidrs", "ServiceCIDR", False)
IP_ADDRESSES = GroupVersionResource("networking.k8s.io", "v1", "ipaddresses", "IPAddress", False)
POD_GROUPS = GroupVersionResource("scheduling.k8s.io", "v1beta1", "podgroups", "PodGroup")
PRIORITY_CLASSES = GroupVersionResource("scheduling.k8s.io", "v1", "priorityclasses", "PriorityClass", False)
RUNTIME_CLASSES = GroupVersionResource("node.k8s.io", "v1", "runtimeclasses", "RuntimeClass", False)
STORAGE_CLASSES = GroupVersionResource("storage.k8s.io", "v1", "storageclasses", "StorageClass", False)
CSI_NODES = GroupVersionResource("storage.k8s.io", "v1", "csinodes", "CSINode", False)
CSI_DRIVERS = GroupVersionResource("storage.k8s.io", "v1", "csidrivers", "CSIDriver", False)
CSI_STORAGE_CAPACITIES = GroupVersionResource(
    "storage.k8s.io", "v1", "csistoragecapacities", "CSIStorageCapacity"
)
VOLUME_ATTACHMENTS = GroupVersionResource(
    "storage.k8s.io", "v1", "volumeattachments", "VolumeAttachment", False
)
VOLUME_ATTRIBUTES_CLASSES = GroupVersionResource(
    "storage.k8s.io", "v1", "volumeattributesclasses", "VolumeAttributesClass", False
)
RESOURCE_CLAIMS = GroupVersionResource("resource.k8s.io", "v1", "resourceclaims", "ResourceClaim")
RESOURCE_CLAIM_TEMPLATES = GroupVersionResource(
    "resource.k8s.io", "v1", "resourceclaimtemplates", "ResourceClaimTemplate"
)
RESOURCE_SLICES = GroupVersionResource("resource.k8s.io", "v1", "resourceslices", "ResourceSlice", False)
DEVICE_CLASSES = GroupVersionResource("resource.k8s.io", "v1", "deviceclasses", "DeviceClass", False)
DEVICE_TAINT_RULES = GroupVersionResource(
    "resource.k8s.io", "v1", "devicetaintrules", "DeviceTaintRule", False
)
ROLES = GroupVersionResource("rbac.authorization.k8s.io", "v1", "roles", "Role")
ROLE_BINDINGS = GroupVersionResource("rbac.authorization.k8s.io", "v1", "rolebindings", "RoleBinding")
CLUSTER_ROLES = GroupVersionResource("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole", False)
CLUSTER_ROLE_BINDINGS = GroupVersionResource(
    "rbac.authorization.k8s.io", "v1", "clusterrolebindings", "ClusterRoleBinding", False
)
MUTATING_ADMISSION_POLICIES = GroupVersionResource(
    "admissionregistration.k8s.io", "v1", "mutatingadmissionpolicies", "MutatingAdmissionPolicy", False
)
MUTATING_ADMISSION_POLICY_BINDINGS = GroupVersionResource(
    "admissionregistration.k8s.io",
    "v1",
    "mutatingadmissionpolicybindings",
    "MutatingAdmissionPolicyBinding",
    False,
)
VALIDATING_ADMISSION_POLICIES = GroupVersionResource(
    "admissionregistration.k8s.io", "v1", "validatingadmissionpolicies", "ValidatingAdmissionPolicy", False
)
VALIDATING_ADMISSION_POLICY_BINDINGS = GroupVersionResource(
    "admissionregistration.k8s.io",
    "v1",
    "validatingadmissionpolicybindings",
    "ValidatingAdmissionPolicyBinding",
    False,
)
API_SERVICES = GroupVersionResource("apiregistration.k8s.io", "v1", "apiservices", "APIService", False)
CERTIFICATE_SIGNING_REQUESTS = GroupVersionResource(
    "certificates.k8s.io", "v1", "certificatesigningrequests", "CertificateSigningRequest", False
)
CLUSTER_TRUST_BUNDLES = GroupVersionResource(
    "certificates.k8s.io", "v1", "clustertrustbundles", "ClusterTrustBundle", False
)
POD_CERTIFICATE_REQUESTS = GroupVersionResource(
    "certificates.k8s.io", "v1", "podcertificaterequests", "PodCertificateRequest"
)
TOKEN_REVIEWS = GroupVersionResource("authentication.k8s.io", "v1", "tokenreviews", "TokenReview", False)
SUBJECT_ACCESS_REVIEWS = GroupVersionResource(
    "authorization.k8s.io", "v1", "subjectaccessreviews", "SubjectAccessReview", False
)
