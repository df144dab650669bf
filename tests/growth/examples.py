"""A tenant's objects, which refer to each other, and valid items for their lists and maps.

The keys of the tables are regular expressions for the end of a field's path, and the first match counts.
A list without an entry gets strings, and a map gets labels.
"""

from control_plane.node.kubelet import limits
from tests.parity.kubelet.scenarios import IMAGE, NODE, PROBE_PORT

GATEWAY_API = "gateway.networking.k8s.io/v1"
_DEVICE_REQUESTS = 32
_LABELS = {"app": "a"}
_BACKEND = {"service": {"name": "a", "port": {"number": 80}}}
_PVC = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}


def _object(api_version: str, **fields) -> dict:
    return {"apiVersion": api_version, "metadata": {"name": "a", "labels": dict(_LABELS)}, **fields}


def _workload(name: str, api_version: str = "apps/v1", **spec) -> dict:
    """Its pods stay pending, because the kind Pod covers the services that would run them."""
    pod = {"schedulerName": "nobody", "containers": [_container(0)]}
    if api_version == "batch/v1":
        pod["restartPolicy"] = "Never"
    else:
        spec["selector"] = {"app": name} if api_version == "v1" else {"matchLabels": {"app": name}}
    return _object(
        api_version, spec={"template": {"metadata": {"labels": {"app": name}}, "spec": pod}, **spec}
    )


def _container(number: int, prefix: str = "c") -> dict:
    return {"name": f"{prefix}{number}", "image": IMAGE}


def _sidecar(number: int) -> dict:
    return {**_container(number, "i"), "restartPolicy": "Always"}


def _ip(number: int, network: int = 20) -> str:
    return f"10.{network}.{number // 250}.{number % 250 + 1}"


def _path(number: int) -> dict:
    return {"path": f"/p{number}", "pathType": "Prefix", "backend": _BACKEND}


def _affinity_term(_: int) -> dict:
    return {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "a"}}}


def _node_term(number: int) -> dict:
    return {"matchExpressions": [{"key": f"absent{number}", "operator": "DoesNotExist"}]}


def _metric(kind: str, number: int) -> dict:
    source = {"metric": {"name": f"m{number}"}, "target": {"type": "AverageValue", "averageValue": "1"}}
    if kind == "Object":
        source["describedObject"] = {"apiVersion": "v1", "kind": "Service", "name": "a"}
    return {"type": kind, kind.lower(): source}


def _volume(source: str, **fields):
    return lambda number: {"name": f"v{number}", source: dict(fields)}


def _filter(kind: str, **fields):
    return lambda _: {
        "type": kind,
        {"URLRewrite": "urlRewrite", "CORS": "cors"}.get(kind, kind[0].lower() + kind[1:]): dict(fields),
    }


def _route() -> dict:
    rule = {"backendRefs": [{"name": "a", "port": 80}]}
    return _object(GATEWAY_API, spec={"parentRefs": [{"name": "a"}], "rules": [rule]})


OBJECTS = {
    "ServiceAccount": _object("v1"),
    "ConfigMap": _object("v1", data={"k0": "v"}),
    "Secret": _object("v1", data={"k0": "dg=="}),
    "PersistentVolumeClaim": _object("v1", spec={**_PVC, "storageClassName": "node-storage"}),
    "ResourceClaim": _object("resource.k8s.io/v1", spec={"devices": {}}),
    "Pod": _object(
        "v1",
        spec={
            "nodeName": NODE,
            "serviceAccountName": "a",
            "automountServiceAccountToken": False,
            "containers": [{**_container(0), "volumeMounts": [{"name": "v0", "mountPath": "/m0"}]}],
            "volumes": [{"name": "v0", "configMap": {"name": "a"}}],
        },
    ),
    "Service": _object(
        "v1", spec={"type": "ClusterIP", "selector": dict(_LABELS), "ports": [{"name": "p0", "port": 80}]}
    ),
    "EndpointSlice": {
        "apiVersion": "discovery.k8s.io/v1",
        "metadata": {"name": "a", "labels": {"kubernetes.io/service-name": "a"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [_ip(0)]}],
        "ports": [{"name": "p0", "port": 80}],
    },
    "Endpoints": {
        "apiVersion": "v1",
        "metadata": {"name": "headless"},
        "subsets": [{"addresses": [{"ip": _ip(0)}], "ports": [{"name": "p0", "port": 80}]}],
    },
    "NetworkPolicy": _object("networking.k8s.io/v1", spec={"podSelector": {}, "ingress": [{}]}),
    "Ingress": _object(
        "networking.k8s.io/v1",
        spec={
            "ingressClassName": "kubeforge",
            "rules": [{"host": "h0.example", "http": {"paths": [_path(0)]}}],
        },
    ),
    "Gateway": _object(
        GATEWAY_API,
        spec={
            "gatewayClassName": "kubeforge",
            "listeners": [{"name": "l0", "port": 9000, "protocol": "HTTP"}],
        },
    ),
    "HTTPRoute": _route(),
    "GRPCRoute": _route(),
    "PodDisruptionBudget": _object("policy/v1", spec={"minAvailable": 1, "selector": {}}),
    "Deployment": _workload("deployment"),
    "ReplicaSet": _workload("replica-set"),
    "ReplicationController": _workload("controller", "v1"),
    "StatefulSet": _workload("stateful-set"),
    "DaemonSet": _workload("daemon-set"),
    "Job": _workload("job", "batch/v1"),
    "CronJob": _object(
        "batch/v1",
        spec={"schedule": "0 0 1 1 *", "jobTemplate": {"spec": _workload("cron", "batch/v1")["spec"]}},
    ),
    "HorizontalPodAutoscaler": _object(
        "autoscaling/v2",
        spec={
            "maxReplicas": 1,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
        },
    ),
}

#: A kind, and the kinds whose objects some service combines with it.
READ_TOGETHER = (
    ("Pod", "ConfigMap", "Secret", "ServiceAccount", "Service", "PodDisruptionBudget"),
    ("Service", "EndpointSlice", "Endpoints", "Ingress", "HTTPRoute"),
    ("EndpointSlice", "Ingress", "HTTPRoute"),
    ("Gateway", "HTTPRoute", "GRPCRoute"),
)
#: NetworkPolicies read only these fields of a pod.
POD_FIELDS_OF_POLICIES = ("Pod.metadata.labels", "Pod.spec.containers", "Pod.spec.containers.ports")

#: Fields that are not grown, and why.
EXEMPT = {
    r"\.status(\.|$)": "Tenants' roles cannot write a status.",
    r"\.managedFields": "Informers drop it before anything reads it.",
    r"^(?!Pod\.metadata).*\.(ownerReferences|finalizers)$": "The garbage collector treats all kinds alike.",
    r"\.ephemeralContainers\.": "They have a subset of a container's fields, which the same code reads.",
    r"\.(clusterIPs|ipFamilies|policyTypes|resizePolicy|accessModes)$": "The API allows at most four items.",
    r"\.matchFields\.values$": "The API allows one node name.",
    r"^Pod\.spec\.resources\.": "The API allows only CPU, memory and huge pages for a whole pod.",
    r"\.overhead$": "Admission copies it from the RuntimeClass.",
    r"\.deprecatedTopology$|\.stringData$": "The API server drops or converts it.",
    r"^(Cron)?Job\..*\.selector\.": "The API server generates a Job's selector.",
    r"^Gateway\.spec\.addresses$": "The gateway rejects a Gateway that has any.",
}

ITEMS = {
    r"ownerReferences": lambda n: {"apiVersion": "v1", "kind": "Node", "name": NODE, "uid": "NODE_UID"},
    r"finalizers": lambda n: f"example.com/f{n}",
    r"matchExpressions": lambda n: {"key": f"absent{n}", "operator": "DoesNotExist"},
    r"matchFields": lambda n: {"key": "metadata.name", "operator": "NotIn", "values": [f"n{n}"]},
    r"nodeSelectorTerms": _node_term,
    r"nodeAffinity\.preferred\w+": lambda n: {"weight": 1, "preference": _node_term(n)},
    r"preferred\w+": lambda n: {"weight": 1, "podAffinityTerm": _affinity_term(n)},
    r"podAntiAffinity\.required\w+": lambda n: {**_affinity_term(n), "topologyKey": f"absent{n}"},
    r"podAffinity\.required\w+": _affinity_term,
    r"mismatchLabelKeys": lambda n: f"other{n}",
    r"topologySpreadConstraints": lambda n: {
        **_affinity_term(n),
        "topologyKey": f"t{n}",
        "maxSkew": 1,
        "whenUnsatisfiable": "ScheduleAnyway",
    },
    r"containers": _container,
    r"initContainers": _sidecar,
    r"ephemeralContainers": lambda n: _container(n, "e"),
    r"env": lambda n: {"name": f"E{n}", "valueFrom": {"secretKeyRef": {"name": "a", "key": "k0"}}},
    r"envFrom": lambda n: {"prefix": f"P{n}_", "configMapRef": {"name": "a"}},
    r"args": lambda n: f"$(E{n})",
    r"httpHeaders|set|add(?<!capabilities.add)|headers|queryParams": lambda n: {
        "name": f"h{n}",
        "value": "v",
    },
    r"(containers|initContainers)\.ports": lambda n: {"name": f"p{n}", "containerPort": n % 60_000 + 1},
    r"resources\.(limits|requests)|capacity\.requests": lambda n: (f"example.com/r{n}", "0"),
    r"resources\.claims": lambda n: {"name": f"r{n}"},
    r"resourceClaims": lambda n: {"name": f"r{n}", "resourceClaimName": "a"},
    r"restartPolicyRules": lambda n: {"action": "Restart", "exitCodes": {"operator": "In", "values": [1]}},
    r"(exitCodes|onExitCodes)\.values|supplementalGroups": lambda n: n + 1,
    r"volumeMounts": lambda n: {"name": "v0", "mountPath": f"/m{n}"},
    r"volumeDevices": lambda n: {"name": f"d{n}", "devicePath": f"/dev/d{n}"},
    r"volumes": _volume("emptyDir"),
    r"downwardAPI\.items": lambda n: {"path": f"d{n}", "fieldRef": {"fieldPath": "metadata.name"}},
    r"secret\.items": lambda n: {"key": "k0", "path": f"s{n}"},
    r"items": lambda n: {"key": "k0", "path": f"c{n}"},
    r"sources": lambda n: {"configMap": {"name": "a", "items": [{"key": "k0", "path": f"p{n}"}]}},
    r"userAnnotations": lambda n: (f"example.com/k{n}", "v"),
    r"nameservers|externalIPs|portals": lambda n: _ip(n, 30),
    r"dnsConfig\.options|imagePullSecrets|secrets|schedulingGates": lambda n: {"name": f"n{n}"},
    r"forNodes|forZones|parentRefs|certificateRefs": lambda n: {"name": f"n{n}"},
    r"hostAliases": lambda n: {"ip": _ip(n), "hostnames": ["h"]},
    r"readinessGates": lambda n: {"conditionType": f"example.com/g{n}"},
    r"sysctls": lambda n: {"name": f"net.s{n}", "value": "1"},
    r"tolerations": lambda n: {"key": f"t{n}", "operator": "Exists"},
    r"binaryData": lambda n: (f"b{n}", "dg=="),
    r"Secret\.data": lambda n: (f"k{n}", "dg=="),
    r"loadBalancerSourceRanges|except": lambda n: f"{_ip(2 * n)}/32",
    r"(ingress|egress)\.ports": lambda n: {"port": 2 * n % 60_000 + 1},
    r"ports": lambda n: {"name": f"p{n}", "port": n % 60_000 + 100},
    r"endpoints": lambda n: {"addresses": [_ip(n)]},
    r"endpoints\.addresses": _ip,
    r"subsets": lambda n: {
        "addresses": [{"ip": _ip(n, 21)}],
        "ports": [{"name": f"p{n}", "port": n % 60_000 + 1}],
    },
    r"subsets\.addresses": lambda n: {"ip": _ip(n)},
    r"notReadyAddresses": lambda n: {"ip": _ip(n, 22)},
    r"ingress|egress": lambda n: {"ports": [{"port": n % 60_000 + 1}]},
    r"from|to": lambda n: {"podSelector": {"matchLabels": {f"k{n}": "v"}}},
    r"Ingress\.spec\.rules": lambda n: {"host": f"h{n}.example", "http": {"paths": [_path(0)]}},
    r"paths": _path,
    r"Ingress\.spec\.tls": lambda n: {"hosts": [f"h{n}.example"], "secretName": "a"},
    r"hosts|Route\.spec\.hostnames": lambda n: f"h{n}.example",
    r"listeners": lambda n: {"name": f"l{n}", "port": 9000 + n, "protocol": "HTTP"},
    r"kinds": lambda n: {"kind": f"Kind{n}"},
    r"caCertificateRefs": lambda n: {"group": "", "kind": "ConfigMap", "name": f"n{n}"},
    r"perPort": lambda n: {"port": 9000 + n, "tls": {}},
    r"HTTPRoute\.spec\.rules": lambda n: {"matches": [{"path": {"value": f"/r{n}"}}]},
    r"HTTPRoute\.spec\.rules\.matches": lambda n: {"path": {"value": f"/m{n}"}},
    r"GRPCRoute\.spec\.rules": lambda n: {"matches": [{"method": {"service": f"r{n}"}}]},
    r"matches": lambda n: {"method": {"service": f"m{n}"}},
    r"backendRefs": lambda n: {"name": "a", "port": 80},
    r"filters": _filter("RequestMirror", backendRef={"name": "a", "port": 80}),
    r"allowOrigins": lambda n: f"https://o{n}.example",
    r"allowMethods": lambda n: ("GET", "PUT", "POST", "HEAD", "PATCH")[n % 5],
    r"volumeClaimTemplates": lambda n: {"metadata": {"name": f"t{n}"}, "spec": _PVC},
    r"podFailurePolicy\.rules": lambda n: {
        "action": "Ignore",
        "onPodConditions": [{"type": "A", "status": "True"}],
    },
    r"onPodConditions": lambda n: {"type": f"C{n}", "status": "True"},
    r"successPolicy\.rules": lambda n: {"succeededCount": 1},
    r"policies": lambda n: {"type": "Pods", "value": 1, "periodSeconds": n % 1800 + 1},
    r"metrics": lambda n: _metric("Pods", n),
    r"devices\.requests": lambda n: {"name": f"v{n}", "exactly": {"deviceClassName": "a"}},
    r"firstAvailable": lambda n: {"name": f"s{n}", "deviceClassName": "a"},
    r"selectors": lambda n: {"cel": {"expression": f"device.driver != 'd{n}'"}},
    r"config": lambda n: {"opaque": {"driver": "example.com", "parameters": {}}},
    r"constraints": lambda n: {"matchAttribute": f"example.com/a{n}"},
}

#: Items of a list for nested fields that exclude each other, by the start of the path below the list.
VARIANTS = {
    r"containers": {r".*httpGet": _container},
    r"initContainers": {r".*httpGet": _sidecar},
    r"matchExpressions": {r"\.values": lambda n: {"key": "absent", "operator": "NotIn"}},
    r"volumes": {
        r"\.cephfs": _volume("cephfs"),
        r"\.csi": _volume("csi", driver="example.com"),
        r"\.downwardAPI": _volume("downwardAPI"),
        r"\.ephemeral": _volume("ephemeral"),
        r"\.fc\.targetWWNs": _volume("fc", lun=0),
        r"\.fc\.wwids": _volume("fc"),
        r"\.flexVolume": _volume("flexVolume", driver="example.com/d"),
        r"\.iscsi": _volume("iscsi", targetPortal=_ip(0, 30), iqn="iqn.2001-04.com.example:d", lun=0),
        r"\.projected": _volume("projected"),
        r"\.rbd": _volume("rbd", image="a"),
        r"\.secret": _volume("secret", secretName="a"),
    },
    r"sources": {
        r"\.clusterTrustBundle": lambda n: {
            "clusterTrustBundle": {"signerName": "example.com/s", "path": "b", "optional": True}
        },
        r"\.downwardAPI": lambda n: {"downwardAPI": {}},
        r"\.podCertificate": lambda n: {
            "podCertificate": {"signerName": "example.com/s", "keyType": "ED25519", "keyPath": "k"}
        },
        r"\.secret": lambda n: {"secret": {"name": "a"}},
    },
    r"from|to": {r"\.ipBlock": lambda n: {"ipBlock": {"cidr": "10.0.0.0/8"}}},
    r"listeners": {
        r"\.tls": lambda n: {
            "name": "tls",
            "port": 8443,
            "protocol": "HTTPS",
            "tls": {"certificateRefs": [{"name": "a"}]},
        }
    },
    r"filters": {
        r"\.requestHeaderModifier": _filter("RequestHeaderModifier"),
        r"\.responseHeaderModifier": _filter("ResponseHeaderModifier"),
        r"\.cors": _filter("CORS"),
    },
    r"podFailurePolicy\.rules": {
        r"\.onExitCodes": lambda n: {"action": "Ignore", "onExitCodes": {"operator": "In"}}
    },
    r"metrics": {
        r"\.external": lambda n: _metric("External", n),
        r"\.object": lambda n: _metric("Object", n),
    },
    r"devices\.requests": {r"\.firstAvailable": lambda n: {"name": "first"}},
}

#: What an object needs besides the field that grows in it.
REQUIRED = {
    r"httpGet": {"port": PROBE_PORT},
    r"nodeAffinity\.required\w+": {"nodeSelectorTerms": [_node_term(0)]},
    r"volumeClaimTemplate": {"spec": _PVC},
    r"allowedRoutes\.namespaces|allowedListeners\.namespaces": {"from": "Selector"},
    r"frontend": {"default": {}},
    r"validation": {"caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "a"}]},
}

#: Fields that keep a pod from starting, which would hide the cost of the others in the kubelet.
BLOCKING = (
    r"\.(nodeSelector|schedulingGates|sysctls|resourceClaims|claims|volumeDevices|finalizers)$"
    r"|\.volumes\.(cephfs|csi|ephemeral|fc|flexVolume|iscsi|rbd)|\.podCertificate"
)
#: With more, the kubelet rejects the pod or its probes fail, which would hide them too.
KUBELET_LIMITS = {
    r"\.initContainers$": 10,  # They start one after the other.
    r"\.(containers|ephemeralContainers)$": limits.POD_CONTAINERS // 4,
    r"\.volumes$": limits.POD_VOLUMES - 20,
    r"\.volumeMounts$": limits.POD_MOUNTS // 2 - 1,
    r"\.sources$": limits.POD_PROJECTED_SOURCES - 10,
    r"\.resources\.(limits|requests)$": limits.POD_RESOURCE_NAMES,
    r"\.httpHeaders$": 2000,
    r"\.imagePullSecrets$": limits.POD_REFERENCED_OBJECTS // 2,
}

#: The most items that the API server accepts, for the fields that have been tried. It accepts more PVC
#: templates, but provisioning them all would take minutes.
largest_accepted: dict[str, int] = {"StatefulSet.spec.volumeClaimTemplates": 500}


def make_consistent(obj: dict) -> None:
    """Adds what the API server requires of other fields once one has grown."""
    kind, spec = obj["kind"], obj.get("spec") or {}
    spec = spec.get("jobTemplate", {}).get("spec", spec)
    if kind == "Pod":
        _complete_pod(spec)
    elif kind == "Service" and spec.get("loadBalancerSourceRanges"):
        spec.update(type="LoadBalancer", allocateLoadBalancerNodePorts=False)
    elif kind == "ResourceClaim":
        devices = spec["devices"]
        references = [*devices.get("config", ()), *devices.get("constraints", ())]
        names = {name for item in references for name in item.get("requests", ())}
        requests = devices.setdefault("requests", [])
        names -= {request["name"] for request in requests}
        requests += [{"name": name, "exactly": {"deviceClassName": "a"}} for name in sorted(names)]
        dropped = {request["name"] for request in requests[_DEVICE_REQUESTS:]}
        del requests[_DEVICE_REQUESTS:]
        for item in references:
            item["requests"] = [name for name in item.get("requests", ()) if name not in dropped]
    elif "template" in spec:
        selector = spec.get("selector", {})
        spec["template"]["metadata"]["labels"].update(selector.get("matchLabels", selector))
        if "successPolicy" in spec:
            spec.update(completionMode="Indexed", completions=1)


def _complete_pod(spec: dict) -> None:
    claims, devices = set(), set()
    for container in (*spec["containers"], *spec.get("initContainers", ())):
        resources = container.get("resources", {})
        if "requests" in resources:
            resources["limits"] = resources.get("limits", {}) | resources["requests"]
        if "restartPolicyRules" in container:
            container.setdefault("restartPolicy", "Always")
        claims |= {claim["name"] for claim in resources.get("claims", ())}
        devices |= {device["name"] for device in container.get("volumeDevices", ())}
    claims -= {claim["name"] for claim in spec.get("resourceClaims", ())}
    spec.setdefault("resourceClaims", []).extend(
        {"name": name, "resourceClaimName": "a"} for name in sorted(claims)
    )
    spec["volumes"] += [
        {"name": name, "persistentVolumeClaim": {"claimName": "a"}} for name in sorted(devices)
    ]
    # The kubelet prepares only the volumes that are mounted.
    mounts = [{"name": volume["name"], "mountPath": f"/{volume['name']}"} for volume in spec["volumes"]]
    spec["containers"].append(
        {**_container(0, "m"), "volumeMounts": [m for m in mounts if m["name"] not in devices]}
    )
    if "schedulingGates" in spec:
        del spec["nodeName"]
