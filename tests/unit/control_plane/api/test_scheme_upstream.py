"""Upstream's 1.37 discovery documents without ``--runtime-config``, line by line.

Source: kubernetes/kubernetes api/discovery/*.json (released versions only).
"""

import pytest

from control_plane.api import scheme

#: resource, kind, scope (N, C), short names, categories, subresources, verbs (* for all eight).
TABLE = """
v1
bindings Binding N - - - create
componentstatuses ComponentStatus C cs - - get,list
configmaps ConfigMap N cm - - *
endpoints Endpoints N ep - - *
events Event N ev - - *
limitranges LimitRange N limits - - *
namespaces Namespace C ns - finalize,status create,delete,get,list,patch,update,watch
nodes Node C no - proxy,status *
persistentvolumeclaims PersistentVolumeClaim N pvc - status *
persistentvolumes PersistentVolume C pv - status *
pods Pod N po all attach,binding,ephemeralcontainers,eviction,exec,log,portforward,proxy,resize,status *
podtemplates PodTemplate N - - - *
replicationcontrollers ReplicationController N rc all scale,status *
resourcequotas ResourceQuota N quota - status *
secrets Secret N - - - *
serviceaccounts ServiceAccount N sa - token *
services Service N svc all proxy,status *
apiregistration.k8s.io/v1
apiservices APIService C - api-extensions status *
apps/v1
controllerrevisions ControllerRevision N - - - *
daemonsets DaemonSet N ds all status *
deployments Deployment N deploy all scale,status *
replicasets ReplicaSet N rs all scale,status *
statefulsets StatefulSet N sts all scale,status *
events.k8s.io/v1
events Event N ev - - *
authentication.k8s.io/v1
selfsubjectreviews SelfSubjectReview C - - - create
tokenreviews TokenReview C - - - create
authorization.k8s.io/v1
localsubjectaccessreviews LocalSubjectAccessReview N - - - create
selfsubjectaccessreviews SelfSubjectAccessReview C - - - create
selfsubjectrulesreviews SelfSubjectRulesReview C - - - create
subjectaccessreviews SubjectAccessReview C - - - create
autoscaling/v2
horizontalpodautoscalers HorizontalPodAutoscaler N hpa all status *
autoscaling/v1
horizontalpodautoscalers HorizontalPodAutoscaler N hpa all status *
batch/v1
cronjobs CronJob N cj all status *
jobs Job N - all status *
certificates.k8s.io/v1
certificatesigningrequests CertificateSigningRequest C csr - approval,status *
clustertrustbundles ClusterTrustBundle C - - - *
podcertificaterequests PodCertificateRequest N - - status *
networking.k8s.io/v1
ingressclasses IngressClass C - - - *
ingresses Ingress N ing - status *
ipaddresses IPAddress C ip - - *
networkpolicies NetworkPolicy N netpol - - *
servicecidrs ServiceCIDR C - - status *
policy/v1
poddisruptionbudgets PodDisruptionBudget N pdb - status *
rbac.authorization.k8s.io/v1
clusterrolebindings ClusterRoleBinding C - - - *
clusterroles ClusterRole C - - - *
rolebindings RoleBinding N - - - *
roles Role N - - - *
storage.k8s.io/v1
csidrivers CSIDriver C - - - *
csinodes CSINode C - - status *
csistoragecapacities CSIStorageCapacity N - - - *
storageclasses StorageClass C sc - - *
volumeattachments VolumeAttachment C - - status *
volumeattributesclasses VolumeAttributesClass C vac - - *
admissionregistration.k8s.io/v1
mutatingadmissionpolicies MutatingAdmissionPolicy C - api-extensions - *
mutatingadmissionpolicybindings MutatingAdmissionPolicyBinding C - api-extensions - *
mutatingwebhookconfigurations MutatingWebhookConfiguration C - api-extensions - *
validatingadmissionpolicies ValidatingAdmissionPolicy C - api-extensions status *
validatingadmissionpolicybindings ValidatingAdmissionPolicyBinding C - api-extensions - *
validatingwebhookconfigurations ValidatingWebhookConfiguration C - api-extensions - *
apiextensions.k8s.io/v1
customresourcedefinitions CustomResourceDefinition C crd,crds api-extensions status *
scheduling.k8s.io/v1
priorityclasses PriorityClass C pc - - *
coordination.k8s.io/v1
leases Lease N - - - *
node.k8s.io/v1
runtimeclasses RuntimeClass C - - - *
discovery.k8s.io/v1
endpointslices EndpointSlice N - - - *
resource.k8s.io/v1
deviceclasses DeviceClass C - - - *
devicetaintrules DeviceTaintRule C - - status *
resourceclaims ResourceClaim N - - status *
resourceclaimtemplates ResourceClaimTemplate N - - - *
resourceslices ResourceSlice C - - - *
flowcontrol.apiserver.k8s.io/v1
flowschemas FlowSchema C - - status *
prioritylevelconfigurations PriorityLevelConfiguration C - - status *
storagemigration.k8s.io/v1
storageversionmigrations StorageVersionMigration C - - status *
"""

#: Subresources whose kind or verbs are not their parent's: ``status``, ``scale`` and the like are told apart.
SUBRESOURCES = {
    "approval": ("certificates.k8s.io/v1 CertificateSigningRequest", "get,patch,update"),
    "attach": ("v1 PodAttachOptions", "create,get"),
    "binding": ("v1 Binding", "create"),
    "ephemeralcontainers": ("v1 Pod", "get,patch,update"),
    "eviction": ("policy/v1 Eviction", "create"),
    "exec": ("v1 PodExecOptions", "create,get"),
    "finalize": ("v1 Namespace", "update"),
    "log": ("v1 Pod", "get"),
    "portforward": ("v1 PodPortForwardOptions", "create,get"),
    "resize": ("v1 Pod", "get,patch,update"),
    "scale": ("autoscaling/v1 Scale", "get,patch,update"),
    "token": ("authentication.k8s.io/v1 TokenRequest", "create"),
}
PROXIES = {"nodes": "NodeProxyOptions", "pods": "PodProxyOptions", "services": "ServiceProxyOptions"}


def _upstream_resource_rows() -> list[tuple[str, str]]:
    """(group and version, line) in order."""
    rows, current = [], ""
    for line in TABLE.strip().splitlines():
        if " " in line:
            rows.append((current, line))
        else:
            current = line
    return rows


def _join_or_dash(items: tuple[str, ...] | list[str]) -> str:
    return ",".join(items) or "-"


def test_served_resources_match_upstream_list_and_order() -> None:
    served = [(r.api_version, r.resource) for r in scheme.RESOURCES]
    assert served == [(version, line.split()[0]) for version, line in _upstream_resource_rows()]


@pytest.mark.parametrize(
    ("version", "line"),
    [pytest.param(*row, id=f"{row[0]}-{row[1].split()[0]}") for row in _upstream_resource_rows()],
)
def test_resource_discovery_metadata_matches_upstream(version: str, line: str) -> None:
    group, _, number = version.rpartition("/")
    served_resource = scheme.lookup_resource(group, number, line.split()[0])
    assert served_resource is not None
    has_all_verbs = tuple(served_resource.verbs) == scheme.STANDARD_VERBS
    assert line == " ".join(
        (
            served_resource.resource,
            served_resource.kind,
            "N" if served_resource.namespaced else "C",
            _join_or_dash(served_resource.short_names),
            _join_or_dash(served_resource.categories),
            _join_or_dash([entry.name for entry in served_resource.subresources]),
            "*" if has_all_verbs else ",".join(served_resource.verbs),
        )
    )
    assert served_resource.singular == served_resource.kind.lower()
    assert bool(served_resource.storage_version_hash) is served_resource.is_stored


@pytest.mark.parametrize(
    "resource", [r for r in scheme.RESOURCES if r.subresources], ids=lambda r: r.group_resource
)
def test_subresources_have_upstreams_kinds_and_verbs(resource: scheme.Resource) -> None:
    for entry in resource.subresources:
        kind = f"{entry.kind.api_version} {entry.kind.kind}"
        if entry.name == "status":
            expected = (f"{resource.api_version} {resource.kind}", "get,patch,update")
        elif entry.name == "proxy":
            expected = (f"v1 {PROXIES[resource.resource]}", "create,delete,get,patch,update")
        else:
            expected = SUBRESOURCES[entry.name]
        assert (kind, ",".join(entry.verbs)) == expected
