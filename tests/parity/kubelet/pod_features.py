"""Scenarios that each use one feature of the pod spec. They also compare what the runtime is asked to run."""

from collections.abc import Iterator
from typing import Any

from tests.parity.kubelet.scenarios import PROBE_PORT, SETUP, TARGET, Scenario, container

#: The objects that these pods refer to, by resource.
OBJECTS = {
    "configmaps": {"metadata": {"name": "settings"}, "data": {"color": "blue", "a.b": "$(color)"}},
    "secrets": {"metadata": {"name": "credentials"}, "stringData": {"token": "abc"}},
    "services": {
        "metadata": {"name": "web-1"},
        "spec": {"clusterIP": "10.96.0.80", "ports": [{"name": "http-alt", "port": 80}]},
    },
}
_LIMITS = {"cpu": "200m", "memory": "64Mi"}
_SCRATCH = [{"name": "scratch", "emptyDir": {}}]


def _field_ref_env(name: str, path: str) -> dict[str, Any]:
    return {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}


def _resource_field_ref_env(name: str, resource: str, **fields: str) -> dict[str, Any]:
    return {"name": name, "valueFrom": {"resourceFieldRef": {"resource": resource, **fields}}}


def _http_hook(pod_name: str) -> dict[str, Any]:
    return {"httpGet": {"port": PROBE_PORT, "path": f"/hook/{pod_name}"}}


#: The fields of the pod's spec and of its container.
_FEATURES: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "plain": ({}, {}),
    "host-namespaces": ({"hostNetwork": True, "hostPID": True, "hostIPC": True}, {}),
    "host-network-dns": (
        {"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"},
        {"ports": [{"containerPort": 81}], "env": [_field_ref_env("IP", "status.podIP")]},
    ),
    "dns-default": (
        {"dnsPolicy": "Default", "dnsConfig": {"options": [{"name": "ndots", "value": "2"}]}},
        {},
    ),
    "dns-none": ({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.53"], "searches": ["a."]}}, {}),
    "dns-many-servers": ({"dnsConfig": {"nameservers": ["192.0.2.1", "192.0.2.2", "192.0.2.3"]}}, {}),
    "dns-many-searches": ({"dnsConfig": {"searches": [f"d{number}.test" for number in range(32)]}}, {}),
    "subdomain": (
        {"hostname": "h", "subdomain": "s", "hostAliases": [{"ip": "192.0.2.4", "hostnames": ["a"]}]},
        {},
    ),
    "fqdn": ({"subdomain": "s", "setHostnameAsFQDN": True}, {}),
    "fqdn-too-long": ({"hostname": "h" * 50, "subdomain": "s", "setHostnameAsFQDN": True}, {}),
    "hostname-override": ({"hostnameOverride": "a" * 62 + ".b"}, {}),
    "ports": (
        {},
        {"ports": [{"containerPort": 53, "protocol": "UDP", "hostPort": 53}, *[{"containerPort": 82}] * 2]},
    ),
    "sysctls": ({"securityContext": {"sysctls": [{"name": "net/ipv4/tcp_syncookies", "value": "1"}]}}, {}),
    "groups": (
        {"securityContext": {"runAsUser": 5, "runAsGroup": 6, "fsGroup": 7, "supplementalGroups": [8]}},
        {
            "securityContext": {
                "runAsUser": 9,
                "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]},
            }
        },
    ),
    "privileged": (
        {"securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}},
        {"securityContext": {"privileged": True}},
    ),
    "profiles": (
        {
            "securityContext": {
                "seLinuxOptions": {"level": "s0:c1,c2"},
                "appArmorProfile": {"type": "Unconfined"},
            }
        },
        {"securityContext": {"seccompProfile": {"type": "Localhost", "localhostProfile": "a/b.json"}}},
    ),
    "non-root": ({"securityContext": {"runAsNonRoot": True}}, {}),
    "limits": ({}, {"resources": {"limits": _LIMITS, "requests": {"cpu": "1m", "memory": "16Mi"}}}),
    "pod-limits": (
        {"resources": {"limits": _LIMITS, "requests": {"cpu": "1m", "memory": "1Mi"}}},
        {"env": [_resource_field_ref_env("MEMORY", "limits.memory", divisor="1Mi")]},
    ),
    "environment": (
        {},
        {
            "envFrom": [
                {"configMapRef": {"name": "settings"}},
                {"secretRef": {"name": "credentials"}, "prefix": "S_"},
            ],
            "env": [
                {"name": "EXPANDED", "value": "$(color) $$(color) $(WEB_1_SERVICE_HOST) $(LATER)"},
                {
                    "name": "LATER",
                    "valueFrom": {"secretKeyRef": {"name": "none", "key": "k", "optional": True}},
                },
                _field_ref_env("SOURCE", "metadata.annotations['kubernetes.io/config.source']"),
                _field_ref_env("HOST", "status.hostIPs"),
                _resource_field_ref_env("CPU", "requests.cpu"),
            ],
            "command": ["$(S_token)", "$(EXPANDED)"],
            "args": ["$(", "$()"],
        },
    ),
    "no-service-links": ({"enableServiceLinks": False}, {"tty": True, "stdin": True, "workingDir": "/w"}),
    "missing-config-map": ({}, {"envFrom": [{"configMapRef": {"name": "none"}}]}),
    "missing-key": (
        {},
        {"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "credentials", "key": "k"}}}]},
    ),
    "missing-container": ({}, {"env": [_resource_field_ref_env("CPU", "limits.cpu", containerName="none")]}),
    "missing-pull-secret": ({"imagePullSecrets": [{"name": "none"}]}, {}),
    "invalid-image": ({}, {"image": "registry.test/App:1"}),
    "absent-image": ({}, {"image": "registry.test/absent:1", "imagePullPolicy": "Never"}),
    "relative-paths": (
        {"volumes": _SCRATCH},
        {"volumeMounts": [{"name": "scratch", "mountPath": "data"}], "terminationMessagePath": "message"},
    ),
    "recursive-read-only": (
        {"volumes": _SCRATCH},
        {
            "volumeMounts": [
                {"name": "scratch", "mountPath": "/d", "readOnly": True, "recursiveReadOnly": "Enabled"}
            ]
        },
    ),
    "http-hooks": (
        {},
        {"lifecycle": {"postStart": _http_hook("http-hooks"), "preStop": _http_hook("http-hooks")}},
    ),
    "http-hooks-host": ({"hostNetwork": True}, {"lifecycle": {"preStop": _http_hook("http-hooks-host")}}),
    "unknown-probe-port": ({}, {"livenessProbe": {"tcpSocket": {"port": "none"}, "periodSeconds": 1}}),
    "no-grace": (
        {"terminationGracePeriodSeconds": 0},
        {"lifecycle": {"preStop": {"exec": {"command": ["preStop"]}}}},
    ),
    "readiness-gates": (
        {"readinessGates": [{"conditionType": "a.test/a"}, {"conditionType": "a.test/b"}]},
        {},
    ),
    "deadline": ({"activeDeadlineSeconds": 100_000}, {}),
    "shared-processes": (
        {
            "shareProcessNamespace": True,
            "ephemeralContainers": [container("debug", targetContainerName=TARGET)],
        },
        {},
    ),
    "debug-target": ({"ephemeralContainers": [container("debug", targetContainerName=TARGET)]}, {}),
}
#: Restart settings of one of two containers, with the pod's policy and the fault.
_RESTART_SETTINGS = {
    "rule": (
        "Never",
        "exit-1",
        "Never",
        [{"action": "Restart", "exitCodes": {"operator": "In", "values": [1]}}],
    ),
    "never": ("Always", "exit-1", "Never", []),
    "always": ("Never", "exit-0", "Always", []),
    "on-failure": ("Always", "exit-0", "OnFailure", []),
    "never-reboot": ("Always", "reboot", "Never", []),
}


def scenarios() -> Iterator[Scenario]:
    for name, (spec, fields) in _FEATURES.items():
        fault = "deadline" if name == "deadline" else ""
        pod_spec = {"containers": [container(**fields)], **spec}
        yield Scenario(name, pod_spec, fault=fault, compares_config=True)
    for name, (pod_policy, fault, policy, rules) in _RESTART_SETTINGS.items():
        containers = [container(restartPolicy=policy, restartPolicyRules=rules), container("peer")]
        yield Scenario(
            f"container-{name}", {"restartPolicy": pod_policy, "containers": containers}, fault=fault
        )
    plain = {"containers": [container()]}
    forged = {"annotations": {"kubernetes.io/config.source": "file"}}
    yield Scenario("forged-source", plain, metadata=forged, compares_config=True)
    yield Scenario("two-addresses", plain, fault="extra-addresses")
    yield Scenario("init-removed", {"initContainers": [container(SETUP)], **plain}, fault="init-removed")
    mounted = {
        "containers": [container(volumeMounts=[{"name": "data", "mountPath": "/data"}])],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "volume-group"}}],
    }
    yield Scenario(
        "volume-group", mounted, volume={"pv.beta.kubernetes.io/gid": "1234"}, compares_config=True
    )
    limited = {
        "containers": [
            container(resources={"limits": _LIMITS}, env=[_resource_field_ref_env("M", "requests.memory")])
        ]
    }
    yield Scenario("static-limits", limited, static=True, compares_config=True)
    for fault in ("exit-1", "lost", "reboot", "not-ready"):
        yield Scenario(f"static-{fault}", plain, fault=fault, static=True)
