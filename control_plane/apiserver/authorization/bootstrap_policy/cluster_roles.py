"""Cluster roles and their bindings.

Source: kubernetes/plugin/pkg/auth/authorizer/rbac/bootstrappolicy (policy.go, testdata/cluster-roles*.yaml).
"""

from typing import Final

from control_plane.api.meta import Object
from control_plane.apiserver.authorization.bootstrap_policy.tables import (
    EVENTS,
    READ,
    READ_UPDATE,
    READ_WRITE,
    WRITE,
    aggregated_role,
    cluster_role,
    cluster_role_binding,
    group_subject,
    non_resource_rule,
    policy_rule,
    service_account_subject,
    user_subject,
)

_TOKEN_REVIEW: Final = policy_rule("create", "authentication.k8s.io", "tokenreviews")
_ACCESS_REVIEW: Final = policy_rule("create", "authorization.k8s.io", "subjectaccessreviews")
_HEALTH: Final = "/healthz /livez /readyz"

#: The rules for all kubelets. The Node authorizer narrows them for each node.
NODE_RULES: Final[tuple[Object, ...]] = (
    _TOKEN_REVIEW,
    policy_rule("create", "authorization.k8s.io", "localsubjectaccessreviews subjectaccessreviews"),
    policy_rule(READ, "core", "services"),
    policy_rule("create get list watch", "core", "nodes"),
    policy_rule("patch update", "core", "nodes/status"),
    policy_rule("patch update", "core", "nodes"),
    EVENTS,
    policy_rule(READ, "core", "pods"),
    policy_rule("create delete", "core", "pods"),
    policy_rule("patch update", "core", "pods/status"),
    policy_rule("create", "core", "pods/eviction"),
    policy_rule(READ, "core", "configmaps secrets"),
    policy_rule("get", "core", "persistentvolumeclaims persistentvolumes"),
    policy_rule("get", "core", "endpoints"),
    policy_rule("create get list watch", "certificates.k8s.io", "certificatesigningrequests"),
    policy_rule("create delete get patch update", "coordination.k8s.io", "leases"),
    policy_rule("get", "storage.k8s.io", "volumeattachments"),
    policy_rule("create", "core", "serviceaccounts/token"),
    policy_rule("get patch update", "core", "persistentvolumeclaims/status"),
    policy_rule(READ, "storage.k8s.io", "csidrivers"),
    policy_rule("create delete get patch update", "storage.k8s.io", "csinodes"),
    policy_rule(READ, "node.k8s.io", "runtimeclasses"),
    policy_rule("get", "resource.k8s.io", "resourceclaims"),
    policy_rule("deletecollection", "resource.k8s.io", "resourceslices"),
    policy_rule(READ, "certificates.k8s.io", "clustertrustbundles"),
    policy_rule("get", "core", "serviceaccounts"),
    policy_rule("create get list watch", "certificates.k8s.io", "podcertificaterequests"),
)

_AGGREGATE_TO_ADMIN: Final = (
    policy_rule("create", "authorization.k8s.io", "localsubjectaccessreviews"),
    policy_rule(READ_WRITE, "rbac.authorization.k8s.io", "rolebindings roles"),
)

_AGGREGATE_TO_EDIT: Final = (
    policy_rule(READ, "core", "pods/attach pods/exec pods/portforward pods/proxy secrets services/proxy"),
    policy_rule("impersonate", "core", "serviceaccounts"),
    policy_rule(WRITE, "core", "pods pods/attach pods/exec pods/portforward pods/proxy"),
    policy_rule("create", "core", "pods/eviction"),
    policy_rule(
        WRITE,
        "core",
        "configmaps persistentvolumeclaims replicationcontrollers replicationcontrollers/scale secrets "
        "serviceaccounts services services/proxy",
    ),
    policy_rule("create", "core", "serviceaccounts/token"),
    policy_rule(WRITE, "core events.k8s.io", "events"),
    policy_rule(
        WRITE,
        "apps",
        "daemonsets deployments deployments/rollback deployments/scale replicasets replicasets/scale "
        "statefulsets statefulsets/scale",
    ),
    policy_rule(WRITE, "autoscaling", "horizontalpodautoscalers"),
    policy_rule(WRITE, "batch", "cronjobs jobs"),
    policy_rule(
        WRITE,
        "extensions",
        "daemonsets deployments deployments/rollback deployments/scale ingresses networkpolicies replicasets "
        "replicasets/scale replicationcontrollers/scale",
    ),
    policy_rule(WRITE, "policy", "poddisruptionbudgets"),
    policy_rule(WRITE, "networking.k8s.io", "ingresses networkpolicies"),
    policy_rule(READ_WRITE, "coordination.k8s.io", "leases"),
    policy_rule(WRITE, "resource.k8s.io", "resourceclaims resourceclaimtemplates"),
)

_AGGREGATE_TO_VIEW: Final = (
    policy_rule(
        READ,
        "core",
        "configmaps endpoints persistentvolumeclaims persistentvolumeclaims/status pods "
        "replicationcontrollers replicationcontrollers/scale serviceaccounts services services/status",
    ),
    policy_rule(
        READ,
        "core",
        "bindings limitranges namespaces/status pods/log pods/status replicationcontrollers/status "
        "resourcequotas resourcequotas/status",
    ),
    policy_rule(READ, "core", "namespaces"),
    policy_rule(READ, "core events.k8s.io", "events"),
    policy_rule(READ, "discovery.k8s.io", "endpointslices"),
    policy_rule(
        READ,
        "apps",
        "controllerrevisions daemonsets daemonsets/status deployments deployments/scale deployments/status "
        "replicasets replicasets/scale replicasets/status statefulsets statefulsets/scale "
        "statefulsets/status",
    ),
    policy_rule(READ, "autoscaling", "horizontalpodautoscalers horizontalpodautoscalers/status"),
    policy_rule(READ, "batch", "cronjobs cronjobs/status jobs jobs/status"),
    policy_rule(
        READ,
        "extensions",
        "daemonsets daemonsets/status deployments deployments/scale deployments/status ingresses "
        "ingresses/status networkpolicies replicasets replicasets/scale replicasets/status "
        "replicationcontrollers/scale",
    ),
    policy_rule(READ, "policy", "poddisruptionbudgets poddisruptionbudgets/status"),
    policy_rule(READ, "networking.k8s.io", "ingresses ingresses/status networkpolicies"),
    policy_rule(READ, "resource.k8s.io", "resourceclaims resourceclaims/status resourceclaimtemplates"),
)

_KUBE_CONTROLLER_MANAGER: Final = (
    EVENTS,
    policy_rule("create", "coordination.k8s.io", "leases"),
    policy_rule("get update", "coordination.k8s.io", "leases", "kube-controller-manager"),
    policy_rule("create", "core", "secrets serviceaccounts"),
    policy_rule("delete", "core", "secrets"),
    policy_rule("get", "core", "configmaps namespaces secrets serviceaccounts"),
    policy_rule("update", "core", "secrets serviceaccounts"),
    _TOKEN_REVIEW,
    _ACCESS_REVIEW,
    policy_rule("list watch", "*", "*"),
    policy_rule("create", "core", "serviceaccounts/token"),
)

_KUBE_SCHEDULER: Final = (
    EVENTS,
    policy_rule("create", "coordination.k8s.io", "leases"),
    policy_rule("get list update watch", "coordination.k8s.io", "leases", "kube-scheduler"),
    policy_rule(READ_WRITE, "coordination.k8s.io", "leasecandidates"),
    policy_rule(READ, "core", "nodes"),
    policy_rule("delete get list watch", "core", "pods"),
    policy_rule("create", "core", "bindings pods/binding"),
    policy_rule("patch update", "core", "pods/status"),
    policy_rule(READ, "core", "replicationcontrollers services"),
    policy_rule(READ, "apps extensions", "replicasets"),
    policy_rule(READ, "apps", "statefulsets"),
    policy_rule(READ, "policy", "poddisruptionbudgets"),
    policy_rule(READ, "core", "persistentvolumeclaims persistentvolumes"),
    _TOKEN_REVIEW,
    _ACCESS_REVIEW,
    policy_rule(READ, "storage.k8s.io", "csinodes"),
    policy_rule(READ, "storage.k8s.io", "volumeattachments"),
    policy_rule(READ, "core", "namespaces"),
    policy_rule(READ, "storage.k8s.io", "csidrivers"),
    policy_rule(READ, "storage.k8s.io", "csistoragecapacities"),
    policy_rule(READ, "resource.k8s.io", "deviceclasses"),
    policy_rule(READ_UPDATE, "resource.k8s.io", "resourceclaims"),
    policy_rule(READ_UPDATE, "resource.k8s.io", "resourceclaims/status"),
    policy_rule("update", "core", "pods/finalizers"),
    policy_rule(READ, "resource.k8s.io", "resourceslices"),
    policy_rule("create delete", "resource.k8s.io", "resourceclaims"),
    policy_rule(READ, "resource.k8s.io", "devicetaintrules"),
    policy_rule("patch update", "resource.k8s.io", "resourceclaims/binding"),
)

_MONITORING: Final = (
    non_resource_rule(
        "get",
        "/flagz /healthz /healthz/* /livez /livez/* /metrics /metrics/slis /readyz /readyz/* /statusz",
    ),
    policy_rule("get", "core", "nodes/metrics"),
)

_SIGNERS: Final = {
    "legacy-unknown-approver": "kubernetes.io/legacy-unknown",
    "kubelet-serving-approver": "kubernetes.io/kubelet-serving",
    "kube-apiserver-client-approver": "kubernetes.io/kube-apiserver-client",
    "kube-apiserver-client-kubelet-approver": "kubernetes.io/kube-apiserver-client-kubelet",
}

_CSR: Final = "system:certificates.k8s.io:certificatesigningrequests"

CLUSTER_ROLES: Final[tuple[Object, ...]] = (
    cluster_role("cluster-admin", (policy_rule("*", "*", "*"), non_resource_rule("*", "*"))),
    cluster_role(
        "system:discovery",
        (
            non_resource_rule(
                "get", f"/api /api/* /apis /apis/* {_HEALTH} /openapi /openapi/* /version /version/"
            ),
        ),
    ),
    cluster_role("system:monitoring", _MONITORING),
    cluster_role(
        "system:basic-user",
        (
            policy_rule("create", "authorization.k8s.io", "selfsubjectaccessreviews selfsubjectrulesreviews"),
            policy_rule("create", "authentication.k8s.io", "selfsubjectreviews"),
        ),
    ),
    cluster_role("system:public-info-viewer", (non_resource_rule("get", f"{_HEALTH} /version /version/"),)),
    aggregated_role("admin"),
    aggregated_role("edit", "admin"),
    aggregated_role("view", "edit"),
    cluster_role("system:aggregate-to-admin", _AGGREGATE_TO_ADMIN, "admin"),
    cluster_role("system:aggregate-to-edit", _AGGREGATE_TO_EDIT, "edit"),
    cluster_role("system:aggregate-to-view", _AGGREGATE_TO_VIEW, "view"),
    cluster_role(
        "system:heapster",
        (
            policy_rule(READ, "core", "events namespaces nodes pods"),
            policy_rule(READ, "extensions", "deployments"),
        ),
    ),
    cluster_role("system:node", NODE_RULES),
    cluster_role(
        "system:node-problem-detector",
        (policy_rule("get", "core", "nodes"), policy_rule("patch", "core", "nodes/status"), EVENTS),
    ),
    cluster_role(
        "system:kubelet-api-admin",
        (
            policy_rule(READ, "core", "nodes"),
            policy_rule("proxy", "core", "nodes"),
            policy_rule("*", "core", "nodes/log nodes/metrics nodes/proxy nodes/stats"),
            policy_rule("*", "core", "nodes/configz nodes/healthz nodes/pods"),
        ),
    ),
    cluster_role(
        "system:node-bootstrapper",
        (policy_rule("create get list watch", "certificates.k8s.io", "certificatesigningrequests"),),
    ),
    cluster_role("system:auth-delegator", (_TOKEN_REVIEW, _ACCESS_REVIEW)),
    cluster_role("system:kube-aggregator", (policy_rule(READ, "core", "endpoints services"),)),
    cluster_role("system:kube-controller-manager", _KUBE_CONTROLLER_MANAGER),
    cluster_role("system:kube-dns", (policy_rule("list watch", "core", "endpoints services"),)),
    cluster_role(
        "system:persistent-volume-provisioner",
        (
            policy_rule("create delete get list watch", "core", "persistentvolumes"),
            policy_rule("get list update watch", "core", "persistentvolumeclaims"),
            policy_rule(READ, "storage.k8s.io", "storageclasses"),
            policy_rule("watch", "core", "events"),
            EVENTS,
        ),
    ),
    cluster_role(
        f"{_CSR}:nodeclient",
        (policy_rule("create", "certificates.k8s.io", "certificatesigningrequests/nodeclient"),),
    ),
    cluster_role(
        f"{_CSR}:selfnodeclient",
        (policy_rule("create", "certificates.k8s.io", "certificatesigningrequests/selfnodeclient"),),
    ),
    cluster_role(
        "system:volume-scheduler",
        (
            policy_rule(READ_UPDATE, "core", "persistentvolumes"),
            policy_rule(READ, "storage.k8s.io", "storageclasses"),
            policy_rule(READ_UPDATE, "core", "persistentvolumeclaims"),
        ),
    ),
    *(
        cluster_role(
            f"system:certificates.k8s.io:{name}",
            (policy_rule("approve", "certificates.k8s.io", "signers", signer),),
        )
        for name, signer in _SIGNERS.items()
    ),
    cluster_role(
        "system:service-account-issuer-discovery",
        (
            non_resource_rule(
                "get",
                "/.well-known/openid-configuration /.well-known/openid-configuration/ "
                "/openid/v1/jwks /openid/v1/jwks/",
            ),
        ),
    ),
    cluster_role(
        "system:node-proxier",
        (
            policy_rule("list watch", "core", "endpoints services"),
            policy_rule(READ, "core", "nodes"),
            EVENTS,
            policy_rule("list watch", "networking.k8s.io", "servicecidrs"),
            policy_rule("list watch", "discovery.k8s.io", "endpointslices"),
        ),
    ),
    # A KubeForge addition for the pod network agent. As a bootstrap role, it exists at startup even after an
    # old backup is restored.
    cluster_role(
        "system:kube-network",
        (
            EVENTS,
            policy_rule(READ, "core", "namespaces nodes pods services"),
            policy_rule(READ, "discovery.k8s.io", "endpointslices"),
            policy_rule(READ, "networking.k8s.io", "networkpolicies"),
        ),
    ),
    # A KubeForge addition. The gateway controller's Roles grant access to individual Secrets.
    cluster_role(
        "system:gateway",
        (
            EVENTS,
            policy_rule(READ, "core", "namespaces services"),
            policy_rule(READ, "discovery.k8s.io", "endpointslices"),
            policy_rule(READ, "networking.k8s.io", "ingressclasses ingresses"),
            policy_rule(
                READ,
                "gateway.networking.k8s.io",
                "backendtlspolicies gatewayclasses gateways grpcroutes httproutes listenersets "
                "referencegrants tcproutes tlsroutes",
            ),
        ),
    ),
    # A KubeForge addition. The log shipper only keeps the pods' labels.
    cluster_role("system:log-shipper", (policy_rule("list watch", "core", "pods"),)),
    cluster_role("system:kube-scheduler", _KUBE_SCHEDULER),
    cluster_role(
        "system:cluster-trust-bundle-discovery",
        (policy_rule(READ, "certificates.k8s.io", "clustertrustbundles"),),
    ),
)

_AUTHENTICATED: Final = group_subject("system:authenticated")
_UNAUTHENTICATED: Final = group_subject("system:unauthenticated")

CLUSTER_ROLE_BINDINGS: Final[tuple[Object, ...]] = (
    cluster_role_binding("cluster-admin", group_subject("system:masters")),
    cluster_role_binding("system:monitoring", group_subject("system:monitoring")),
    cluster_role_binding("system:discovery", _AUTHENTICATED),
    cluster_role_binding("system:basic-user", _AUTHENTICATED),
    cluster_role_binding("system:public-info-viewer", _AUTHENTICATED, _UNAUTHENTICATED),
    cluster_role_binding("system:node-proxier", user_subject("system:kube-proxy")),
    cluster_role_binding("system:kube-network", group_subject("system:kube-networks")),
    cluster_role_binding("system:gateway", group_subject("system:gateways")),
    cluster_role_binding("system:log-shipper", group_subject("system:log-shippers")),
    cluster_role_binding("system:kube-controller-manager", user_subject("system:kube-controller-manager")),
    cluster_role_binding("system:kube-dns", service_account_subject("kube-dns")),
    cluster_role_binding("system:kube-scheduler", user_subject("system:kube-scheduler")),
    cluster_role_binding("system:volume-scheduler", user_subject("system:kube-scheduler")),
    cluster_role_binding("system:service-account-issuer-discovery", group_subject("system:serviceaccounts")),
    cluster_role_binding("system:cluster-trust-bundle-discovery", group_subject("system:serviceaccounts")),
    # It has no subjects, because the Node authorizer grants each node its permissions.
    cluster_role_binding("system:node"),
)
