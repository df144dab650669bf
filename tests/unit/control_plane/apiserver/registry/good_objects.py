"""One valid object of every stored kind, by ``resource.group``, for tests to make invalid."""

import copy
from typing import Any

from control_plane.api import scheme
from control_plane.api.meta import Object
from control_plane.apiserver.registry import strategies
from control_plane.apiserver.registry.strategy import Strategy
from tests.unit.control_plane.apiserver.registry.pod_objects import put

_POD = {"containers": [{"name": "c", "image": "app:1"}]}
_TEMPLATE = {"metadata": {"labels": {"a": "b"}}, "spec": _POD}
_JOB_TEMPLATE = {"spec": {**_POD, "restartPolicy": "Never"}}
_WORKLOAD = {"selector": {"matchLabels": {"a": "b"}}, "template": _TEMPLATE}
_CLIENT = {"url": "https://example.com/hook"}
_RULE = {"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]}
_WEBHOOK = {
    "name": "a.example.com",
    "clientConfig": _CLIENT,
    "rules": [_RULE],
    "sideEffects": "None",
    "admissionReviewVersions": ["v1"],
}
_REQUEST = {"name": "r", "exactly": {"deviceClassName": "gpu.example.com"}}
_DEVICES = {"devices": {"requests": [_REQUEST]}}
_CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}

GOOD: dict[str, dict[str, Any]] = {
    "podgroups.scheduling.k8s.io": {
        "spec": {
            "schedulingPolicy": {"gang": {"minCount": 2}},
            "workloadRef": {"workloadName": "w", "templateName": "t"},
        }
    },
    "workloads.scheduling.k8s.io": {
        "spec": {"podGroupTemplates": [{"name": "t", "schedulingPolicy": {"gang": {"minCount": 2}}}]}
    },
    "configmaps": {"data": {"a": "b"}},
    "endpoints": {"subsets": [{"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 80}]}]},
    "events": {"involvedObject": {"kind": "Pod", "namespace": "shop", "name": "p"}, "reason": "R"},
    "limitranges": {"spec": {"limits": [{"type": "Container", "max": {"cpu": "1"}}]}},
    "namespaces": {"spec": {"finalizers": ["kubernetes"]}},
    "nodes": {"spec": {"podCIDR": "10.244.0.0/24", "taints": [{"key": "a", "effect": "NoSchedule"}]}},
    "persistentvolumeclaims": {"spec": _CLAIM},
    "persistentvolumes": {
        "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/d"}}
    },
    "pods": {"spec": _POD},
    "podtemplates": {"template": _TEMPLATE},
    "replicationcontrollers": {"spec": {"selector": {"a": "b"}, "template": _TEMPLATE}},
    "resourcequotas": {"spec": {"hard": {"pods": "1"}}},
    "secrets": {"data": {"a": "Yg=="}},
    "serviceaccounts": {},
    "services": {"spec": {"selector": {"a": "b"}, "ports": [{"port": 80}], "clusterIP": "None"}},
    "apiservices.apiregistration.k8s.io": {
        "metadata": {"name": "v1.example.com"},
        "spec": {"group": "example.com", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1},
    },
    "controllerrevisions.apps": {"data": {}, "revision": 1},
    "daemonsets.apps": {"spec": _WORKLOAD},
    "deployments.apps": {"spec": _WORKLOAD},
    "replicasets.apps": {"spec": _WORKLOAD},
    "statefulsets.apps": {"spec": {**_WORKLOAD, "serviceName": "s"}},
    "horizontalpodautoscalers.autoscaling": {
        "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
            "maxReplicas": 3,
        }
    },
    "cronjobs.batch": {
        "spec": {"schedule": "* * * * *", "jobTemplate": {"spec": {"template": _JOB_TEMPLATE}}}
    },
    "jobs.batch": {
        "spec": {
            "manualSelector": True,
            "selector": {"matchLabels": {"a": "b"}},
            "template": {**_JOB_TEMPLATE, "metadata": {"labels": {"a": "b"}}},
        }
    },
    "certificatesigningrequests.certificates.k8s.io": {},
    "clustertrustbundles.certificates.k8s.io": {},
    "podcertificaterequests.certificates.k8s.io": {
        "spec": {
            "signerName": "example.com/s",
            "podName": "p",
            "podUID": "u",
            "nodeName": "n",
            "nodeUID": "u",
            "serviceAccountName": "s",
            "serviceAccountUID": "u",
            "maxExpirationSeconds": 86400,
            "stubPKCS10Request": (
                "MH8wMwIBADAAMCowBQYDK2VwAyEAYvMXJuLYzf7zsrMkP9igaxUAcC3R9Uz7WIZkSHbDxUqgADAFBgMrZXADQQA+Ya2Y"
                "lkg34aA+ZHIKNnb+U2yJ1OqIITERRYC+iVgg4cEF/51F5fE2RUnklqKMqz3E9bNpdr/Uiq5c6dJAU94C"
            ),
        }
    },
    "ingressclasses.networking.k8s.io": {"spec": {"controller": "example.com/c"}},
    "ingresses.networking.k8s.io": {
        "spec": {"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}}
    },
    "ipaddresses.networking.k8s.io": {
        "metadata": {"name": "10.0.0.1"},
        "spec": {"parentRef": {"resource": "services", "name": "s"}},
    },
    "networkpolicies.networking.k8s.io": {"spec": {"podSelector": {}}},
    "servicecidrs.networking.k8s.io": {"spec": {"cidrs": ["10.96.0.0/12"]}},
    "poddisruptionbudgets.policy": {"spec": {"minAvailable": 1, "selector": {}}},
    "clusterrolebindings.rbac.authorization.k8s.io": {"roleRef": {"kind": "ClusterRole", "name": "r"}},
    "clusterroles.rbac.authorization.k8s.io": {"rules": []},
    "rolebindings.rbac.authorization.k8s.io": {"roleRef": {"kind": "Role", "name": "r"}},
    "roles.rbac.authorization.k8s.io": {"rules": []},
    "csidrivers.storage.k8s.io": {"metadata": {"name": "d.example.com"}},
    "csinodes.storage.k8s.io": {"spec": {"drivers": [{"name": "d.example.com", "nodeID": "n"}]}},
    "csistoragecapacities.storage.k8s.io": {"storageClassName": "fast", "capacity": "1Gi"},
    "storageclasses.storage.k8s.io": {"provisioner": "example.com/p"},
    "volumeattachments.storage.k8s.io": {
        "spec": {"attacher": "d.example.com", "nodeName": "n", "source": {"persistentVolumeName": "v"}}
    },
    "volumeattributesclasses.storage.k8s.io": {"driverName": "d.example.com", "parameters": {"iops": "1"}},
    "mutatingadmissionpolicies.admissionregistration.k8s.io": {
        "spec": {
            "matchConstraints": {"resourceRules": [_RULE]},
            "reinvocationPolicy": "Never",
            "mutations": [
                {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{}"}}
            ],
        }
    },
    "mutatingadmissionpolicybindings.admissionregistration.k8s.io": {"spec": {"policyName": "p"}},
    "mutatingwebhookconfigurations.admissionregistration.k8s.io": {"webhooks": [_WEBHOOK]},
    "validatingadmissionpolicies.admissionregistration.k8s.io": {
        "spec": {"matchConstraints": {"resourceRules": [_RULE]}, "validations": [{"expression": "true"}]}
    },
    "validatingadmissionpolicybindings.admissionregistration.k8s.io": {
        "spec": {"policyName": "p", "validationActions": ["Deny"]}
    },
    "validatingwebhookconfigurations.admissionregistration.k8s.io": {"webhooks": [_WEBHOOK]},
    "customresourcedefinitions.apiextensions.k8s.io": {
        "metadata": {"name": "things.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "things", "kind": "Thing"},
            "versions": [
                {
                    "name": "v1",
                    "served": True,
                    "storage": True,
                    "schema": {"openAPIV3Schema": {"type": "object"}},
                }
            ],
        },
    },
    "priorityclasses.scheduling.k8s.io": {"value": 1},
    "leases.coordination.k8s.io": {"spec": {"holderIdentity": "h", "leaseDurationSeconds": 15}},
    "runtimeclasses.node.k8s.io": {"handler": "runc"},
    "endpointslices.discovery.k8s.io": {
        "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.0.0.1"]}],
        "ports": [{"port": 80}],
    },
    "flowschemas.flowcontrol.apiserver.k8s.io": {"spec": {"priorityLevelConfiguration": {"name": "p"}}},
    "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io": {
        "spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}}
    },
    "deviceclasses.resource.k8s.io": {"spec": {"selectors": [{"cel": {"expression": "true"}}]}},
    "devicetaintrules.resource.k8s.io": {"spec": {"taint": {"key": "a", "effect": "NoSchedule"}}},
    "resourceclaims.resource.k8s.io": {"spec": _DEVICES},
    "resourceclaimtemplates.resource.k8s.io": {"spec": {"spec": _DEVICES}},
    "resourceslices.resource.k8s.io": {
        "spec": {
            "driver": "d.example.com",
            "nodeName": "n",
            "pool": {"name": "n", "resourceSliceCount": 1},
            "devices": [{"name": "gpu-0", "attributes": {"model": {"string": "x"}}}],
        }
    },
    "storageversionmigrations.storagemigration.k8s.io": {"spec": {"resource": {"resource": "things"}}},
}

#: Need real certificates: they have tests of their own.
NEED_CRYPTOGRAPHY = {
    "certificatesigningrequests.certificates.k8s.io",
    "clustertrustbundles.certificates.k8s.io",
}


STORED = (*scheme.RESOURCES, *scheme.BETA_ONLY_RESOURCES)


def resource_of(group_resource: str) -> scheme.Resource:
    """The stored resource with that name."""
    for resource in STORED:
        if resource.group_resource == group_resource and resource.is_stored and not resource.needs_conversion:
            return resource
    return next(r for r in STORED if r.group_resource == group_resource and r.is_stored)


def strategy_of(group_resource: str) -> Strategy:
    return strategies.strategy_for(resource_of(group_resource), event_ttl=0)


def valid_object(group_resource: str, changes: dict[str, Any] | None = None) -> Object:
    """A valid object with changes by path. Defaults are applied before and after the changes."""
    resource = resource_of(group_resource)
    obj: Object = copy.deepcopy(GOOD[group_resource])
    metadata = {"name": "x", "uid": "u", **obj.get("metadata", {})}
    if resource.namespaced:
        metadata["namespace"] = "shop"
    obj["metadata"] = metadata
    strategy = strategy_of(group_resource)
    strategy.default(obj)
    for path, value in (changes or {}).items():
        put(obj, path, copy.deepcopy(value))
    strategy.default(obj)
    return obj
