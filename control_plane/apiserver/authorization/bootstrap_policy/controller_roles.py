"""The roles of controllers, each bound to the service account of its name in kube-system.

Source: kubernetes/plugin/pkg/auth/authorizer/rbac/bootstrappolicy/controller_policy.go.
"""

from typing import Final

from control_plane.api.meta import Object
from control_plane.apiserver.authorization.bootstrap_policy.tables import (
    EVENTS,
    READ,
    cluster_role,
    cluster_role_binding,
    policy_rule,
    service_account_subject,
)

_ADMISSION: Final = "admissionregistration.k8s.io"
_APPS: Final = "apps"
_APPS_OLD: Final = "apps extensions"
_CERTIFICATES: Final = "certificates.k8s.io"
_NETWORKING: Final = "networking.k8s.io"
_RESOURCE: Final = "resource.k8s.io"
_SNAPSHOTS: Final = "snapshot.storage.k8s.io"
_GROUP_SNAPSHOTS: Final = "groupsnapshot.storage.k8s.io"
_STORAGE: Final = "storage.k8s.io"
_GATEWAY_API: Final = "gateway.networking.k8s.io"

_RULES: Final[dict[str, tuple[Object, ...]]] = {
    "attachdetach-controller": (
        policy_rule("list watch", "core", "persistentvolumeclaims persistentvolumes"),
        policy_rule(READ, "core", "nodes"),
        policy_rule("patch update", "core", "nodes/status"),
        policy_rule("list watch", "core", "pods"),
        EVENTS,
        policy_rule("create delete get list watch", _STORAGE, "volumeattachments"),
        policy_rule(READ, _STORAGE, "csidrivers"),
        policy_rule(READ, _STORAGE, "csinodes"),
    ),
    "clusterrole-aggregation-controller": (
        policy_rule("escalate get list patch update watch", "rbac.authorization.k8s.io", "clusterroles"),
    ),
    "cronjob-controller": (
        policy_rule("get list update watch", "batch", "cronjobs"),
        policy_rule("create delete get list patch update watch", "batch", "jobs"),
        policy_rule("update", "batch", "cronjobs/status"),
        policy_rule("update", "batch", "cronjobs/finalizers"),
        policy_rule("delete list watch", "core", "pods"),
        EVENTS,
    ),
    "daemon-set-controller": (
        policy_rule(READ, _APPS_OLD, "daemonsets"),
        policy_rule("update", _APPS_OLD, "daemonsets/status"),
        policy_rule("update", _APPS_OLD, "daemonsets/finalizers"),
        policy_rule("list watch", "core", "nodes"),
        policy_rule("create delete list patch watch", "core", "pods"),
        policy_rule("create", "core", "pods/binding"),
        policy_rule("create delete get list patch update watch", _APPS, "controllerrevisions"),
        EVENTS,
    ),
    "deployment-controller": (
        policy_rule("get list update watch", _APPS_OLD, "deployments"),
        policy_rule("update", _APPS_OLD, "deployments/status"),
        policy_rule("update", _APPS_OLD, "deployments/finalizers"),
        policy_rule("create delete get list patch update watch", _APPS_OLD, "replicasets"),
        policy_rule("get list update watch", "core", "pods"),
        EVENTS,
    ),
    "disruption-controller": (
        policy_rule(READ, _APPS_OLD, "deployments"),
        policy_rule(READ, _APPS_OLD, "replicasets"),
        policy_rule(READ, "core", "replicationcontrollers"),
        policy_rule(READ, "policy", "poddisruptionbudgets"),
        policy_rule(READ, _APPS, "statefulsets"),
        policy_rule("update", "policy", "poddisruptionbudgets/status"),
        policy_rule("patch update", "core", "pods/status"),
        policy_rule("get", "*", "*/scale"),
        EVENTS,
    ),
    "endpoint-controller": (
        policy_rule(READ, "core", "pods services"),
        policy_rule("create delete get list update watch", "core", "endpoints"),
        policy_rule("create", "core", "endpoints/restricted"),
        EVENTS,
    ),
    "endpointslice-controller": (
        policy_rule(READ, "core", "nodes pods services"),
        policy_rule("update", "core", "services/finalizers"),
        policy_rule("create delete get list update watch", "discovery.k8s.io", "endpointslices"),
        EVENTS,
    ),
    "endpointslicemirroring-controller": (
        policy_rule(READ, "core", "endpoints services"),
        policy_rule("update", "core", "services/finalizers"),
        policy_rule("update", "core", "endpoints/finalizers"),
        policy_rule("create delete get list update watch", "discovery.k8s.io", "endpointslices"),
        EVENTS,
    ),
    "expand-controller": (
        policy_rule("get list patch update watch", "core", "persistentvolumes"),
        policy_rule("patch update", "core", "persistentvolumeclaims/status"),
        policy_rule(READ, "core", "persistentvolumeclaims"),
        EVENTS,
    ),
    "ephemeral-volume-controller": (
        policy_rule(READ, "core", "pods"),
        policy_rule("update", "core", "pods/finalizers"),
        policy_rule("create get list watch", "core", "persistentvolumeclaims"),
        EVENTS,
    ),
    "resource-claim-controller": (
        policy_rule(READ, "core", "pods"),
        policy_rule("update", "core", "pods/finalizers"),
        policy_rule("create delete get list watch", _RESOURCE, "resourceclaims"),
        policy_rule("patch update", _RESOURCE, "resourceclaims resourceclaims/status"),
        policy_rule("patch update", "core", "pods/status"),
        EVENTS,
        policy_rule("patch update", _RESOURCE, "resourceclaims/binding"),
    ),
    "device-taint-eviction-controller": (
        policy_rule("delete get list watch", "core", "pods"),
        policy_rule("patch update", "core", "pods/status"),
        policy_rule(READ, _RESOURCE, "resourceclaims"),
        policy_rule(READ, _RESOURCE, "resourceslices"),
        policy_rule(READ, _RESOURCE, "deviceclasses"),
        EVENTS,
        policy_rule("patch update", _RESOURCE, "devicetaintrules/status"),
        policy_rule(READ, _RESOURCE, "devicetaintrules"),
    ),
    "generic-garbage-collector": (
        policy_rule("delete get list patch update watch", "*", "*"),
        EVENTS,
    ),
    "horizontal-pod-autoscaler": (
        policy_rule(READ, "autoscaling", "horizontalpodautoscalers"),
        policy_rule("update", "autoscaling", "horizontalpodautoscalers/status"),
        policy_rule("get update", "*", "*/scale"),
        policy_rule("list watch", "core", "pods"),
        policy_rule("list watch", "metrics.k8s.io", "pods"),
        policy_rule(READ, "custom.metrics.k8s.io", "*"),
        policy_rule(READ, "external.metrics.k8s.io", "*"),
        EVENTS,
    ),
    "job-controller": (
        policy_rule("get list patch update watch", "batch", "jobs"),
        policy_rule("update", "batch", "jobs/status"),
        policy_rule("update", "batch", "jobs/finalizers"),
        policy_rule("create delete list patch watch", "core", "pods"),
        EVENTS,
    ),
    "namespace-controller": (
        policy_rule("delete get list watch", "core", "namespaces"),
        policy_rule("update", "core", "namespaces/finalize namespaces/status"),
        policy_rule("delete deletecollection get list watch", "*", "*"),
    ),
    "node-controller": (
        policy_rule("delete get list patch update watch", "core", "nodes"),
        policy_rule("patch update", "core", "nodes/status"),
        policy_rule("patch update", "core", "pods/status"),
        policy_rule("delete get list watch", "core", "pods"),
        policy_rule(READ, "coordination.k8s.io", "leases"),
        EVENTS,
    ),
    "persistent-volume-binder": (
        policy_rule("create delete get list update watch", "core", "persistentvolumes"),
        policy_rule("update", "core", "persistentvolumes/status"),
        policy_rule("get list update watch", "core", "persistentvolumeclaims"),
        policy_rule("update", "core", "persistentvolumeclaims/status"),
        policy_rule("create delete get list watch", "core", "pods"),
        policy_rule(READ, _STORAGE, "storageclasses"),
        policy_rule("list watch", "core", "nodes"),
        EVENTS,
        policy_rule("watch", "core", "events"),
    ),
    "pod-garbage-collector": (
        policy_rule("delete list watch", "core", "pods"),
        policy_rule(READ, "core", "nodes"),
        policy_rule("patch", "core", "pods/status"),
    ),
    "replicaset-controller": (
        policy_rule("get list update watch", _APPS_OLD, "replicasets"),
        policy_rule("update", _APPS_OLD, "replicasets/status"),
        policy_rule("update", _APPS_OLD, "replicasets/finalizers"),
        policy_rule("create delete list patch watch", "core", "pods"),
        EVENTS,
    ),
    "replication-controller": (
        policy_rule("get list update watch", "core", "replicationcontrollers"),
        policy_rule("update", "core", "replicationcontrollers/status"),
        policy_rule("update", "core", "replicationcontrollers/finalizers"),
        policy_rule("create delete list patch watch", "core", "pods"),
        EVENTS,
    ),
    "resourcequota-controller": (
        policy_rule("list watch", "*", "*"),
        policy_rule("update", "core", "resourcequotas/status"),
        EVENTS,
    ),
    "route-controller": (
        policy_rule("list watch", "core", "nodes"),
        policy_rule("patch", "core", "nodes/status"),
        EVENTS,
    ),
    "service-account-controller": (
        policy_rule("create", "core", "serviceaccounts"),
        EVENTS,
    ),
    "service-controller": (
        policy_rule(READ, "core", "services"),
        policy_rule("patch update", "core", "services/status"),
        policy_rule("list watch", "core", "nodes"),
        EVENTS,
    ),
    "service-cidrs-controller": (
        policy_rule("get list patch update watch", _NETWORKING, "servicecidrs"),
        policy_rule("patch update", _NETWORKING, "servicecidrs/finalizers"),
        policy_rule("patch update", _NETWORKING, "servicecidrs/status"),
        policy_rule(READ, _NETWORKING, "ipaddresses"),
        EVENTS,
    ),
    "statefulset-controller": (
        policy_rule("list watch", "core", "pods"),
        policy_rule(READ, _APPS, "statefulsets"),
        policy_rule("update", _APPS, "statefulsets/status"),
        policy_rule("update", _APPS, "statefulsets/finalizers"),
        policy_rule("create delete get patch update", "core", "pods"),
        policy_rule("create delete get list patch update watch", _APPS, "controllerrevisions"),
        policy_rule("create get list watch", "core", "persistentvolumeclaims"),
        policy_rule("delete update", "core", "persistentvolumeclaims"),
        policy_rule("update", "core", "pods/finalizers"),
        EVENTS,
    ),
    "ttl-controller": (
        policy_rule("list patch update watch", "core", "nodes"),
        EVENTS,
    ),
    "certificate-controller": (
        policy_rule("delete get list watch", _CERTIFICATES, "certificatesigningrequests"),
        policy_rule(
            "update",
            _CERTIFICATES,
            "certificatesigningrequests/approval certificatesigningrequests/status",
        ),
        # Upstream leaves the approval of kubelet serving certificates to installers. The first signer lets
        # nodes renew their kube-proxy and kube-network certificates.
        policy_rule(
            "approve",
            _CERTIFICATES,
            "signers",
            "kubernetes.io/kube-apiserver-client kubernetes.io/kube-apiserver-client-kubelet "
            "kubernetes.io/kubelet-serving",
        ),
        policy_rule(
            "sign",
            _CERTIFICATES,
            "signers",
            "kubernetes.io/kube-apiserver-client kubernetes.io/kube-apiserver-client-kubelet "
            "kubernetes.io/kubelet-serving kubernetes.io/legacy-unknown",
        ),
        policy_rule("create", "authorization.k8s.io", "subjectaccessreviews"),
        EVENTS,
    ),
    "pvc-protection-controller": (
        policy_rule("get list update watch", "core", "persistentvolumeclaims"),
        policy_rule("update", "core", "persistentvolumeclaims/status"),
        policy_rule(READ, "core", "pods"),
        EVENTS,
    ),
    "pv-protection-controller": (
        policy_rule("get list update watch", "core", "persistentvolumes"),
        EVENTS,
    ),
    "volumeattributesclass-protection-controller": (
        policy_rule(READ, "core", "persistentvolumeclaims"),
        policy_rule(READ, "core", "persistentvolumes"),
        policy_rule("get list update watch", _STORAGE, "volumeattributesclasses"),
        EVENTS,
    ),
    "ttl-after-finished-controller": (
        policy_rule("delete get list watch", "batch", "jobs"),
        EVENTS,
    ),
    "root-ca-cert-publisher": (
        policy_rule("create update", "core", "configmaps"),
        EVENTS,
    ),
    "podcertificaterequestcleaner": (
        policy_rule("delete get list watch", _CERTIFICATES, "podcertificaterequests"),
    ),
    "kube-apiserver-serving-clustertrustbundle-publisher": (
        policy_rule("attest", _CERTIFICATES, "signers", "kubernetes.io/kube-apiserver-serving"),
        policy_rule("create delete list update watch", _CERTIFICATES, "clustertrustbundles"),
        EVENTS,
    ),
    "validatingadmissionpolicy-status-controller": (
        policy_rule(READ, _ADMISSION, "validatingadmissionpolicies"),
        policy_rule("get patch update", _ADMISSION, "validatingadmissionpolicies/status"),
        EVENTS,
    ),
    "legacy-service-account-token-cleaner": (
        policy_rule("get", "core", "configmaps", "kube-apiserver-legacy-service-account-token-tracking"),
        policy_rule("delete patch", "core", "secrets"),
    ),
    "storage-version-migrator-controller": (
        policy_rule("list patch", "*", "*"),
        policy_rule("get", "apiextensions.k8s.io", "customresourcedefinitions"),
        policy_rule("patch", "apiextensions.k8s.io", "customresourcedefinitions/status"),
        policy_rule("update", "storagemigration.k8s.io", "storageversionmigrations/status"),
    ),
    # A KubeForge addition. It needs to read Secrets in order to grant that permission to gateways.
    "gateway-controller": (
        EVENTS,
        policy_rule(READ, "core", "secrets"),
        policy_rule("create delete get list update watch", "core", "services"),
        policy_rule("create delete get list update watch", "discovery.k8s.io", "endpointslices"),
        policy_rule("create delete get list watch", _NETWORKING, "ingressclasses"),
        policy_rule(READ, _NETWORKING, "ingresses"),
        policy_rule("update", _NETWORKING, "ingresses/status"),
        policy_rule("create delete get list update watch", "rbac.authorization.k8s.io", "rolebindings roles"),
    ),
    "node-storage-placement-controller": (
        policy_rule("patch", "core", "persistentvolumeclaims"),
        policy_rule("get", _SNAPSHOTS, "volumesnapshotcontents volumesnapshots"),
    ),
    "volume-snapshot-controller": (
        EVENTS,
        policy_rule("create", "authorization.k8s.io", "subjectaccessreviews"),
        policy_rule("patch", "core", "persistentvolumeclaims"),
        policy_rule(
            "create delete get list patch watch", _SNAPSHOTS, "volumesnapshotcontents volumesnapshots"
        ),
        policy_rule("patch", _SNAPSHOTS, "volumesnapshotcontents/status"),
        policy_rule("patch update", _SNAPSHOTS, "volumesnapshots/status"),
        policy_rule(READ, _SNAPSHOTS, "volumesnapshotclasses"),
        policy_rule("create delete get list patch watch", _GROUP_SNAPSHOTS, "volumegroupsnapshotcontents"),
        policy_rule("get list patch watch", _GROUP_SNAPSHOTS, "volumegroupsnapshots"),
        policy_rule("update", _GROUP_SNAPSHOTS, "volumegroupsnapshots/status"),
        policy_rule(READ, _GROUP_SNAPSHOTS, "volumegroupsnapshotclasses"),
    ),
    "gateway-api-controller": (
        EVENTS,
        policy_rule(READ, "core", "configmaps namespaces nodes secrets"),
        policy_rule("patch", "core", "namespaces"),
        policy_rule("create delete get list update watch", "core", "services"),
        policy_rule("create delete get list update watch", "discovery.k8s.io", "endpointslices"),
        policy_rule("create delete get list update watch", "rbac.authorization.k8s.io", "rolebindings roles"),
        policy_rule(
            READ,
            _GATEWAY_API,
            "backendtlspolicies gateways grpcroutes httproutes listenersets referencegrants tcproutes "
            "tlsroutes",
        ),
        policy_rule("create delete get list watch", _GATEWAY_API, "gatewayclasses"),
        policy_rule("update", _GATEWAY_API, "gateways/finalizers"),
        policy_rule(
            "update",
            _GATEWAY_API,
            "backendtlspolicies/status gatewayclasses/status gateways/status grpcroutes/status "
            "httproutes/status listenersets/status tcproutes/status tlsroutes/status",
        ),
    ),
    "selinux-warning-controller": (
        EVENTS,
        policy_rule(READ, "core", "persistentvolumes"),
        policy_rule(READ, "core", "persistentvolumeclaims"),
        policy_rule(READ, "core", "pods"),
        policy_rule(READ, _STORAGE, "csidrivers"),
    ),
}

CONTROLLER_ROLES: Final = tuple(
    cluster_role(f"system:controller:{name}", rules) for name, rules in _RULES.items()
)
CONTROLLER_ROLE_BINDINGS: Final = tuple(
    cluster_role_binding(f"system:controller:{name}", service_account_subject(name)) for name in _RULES
)
