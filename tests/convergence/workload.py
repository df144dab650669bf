"""The workload that keeps running through a walk: non-root, with a PVC, Services, a webhook and a policy."""

import base64
import datetime
import json
import os
from collections.abc import Iterator
from pathlib import Path

from control_plane.lib.tls import certificates
from kubeforge.software.bundle import oci
from tests.e2e.cluster import Cluster, Object, container, eventually, pod, service, web_server
from tests.support import host_programs

NAMESPACE = "workload"
_WEBHOOK_IMAGE = "localhost/kubeforge/webhook:1"
_DENIAL = "the walk's webhook denies this"
_HAPROXY = """
global
    maxconn 100
    nbthread 1
frontend webhook
    mode http
    timeout client 1m
    option http-buffer-request
    bind :::9376 v4v6 ssl crt /etc/webhook/tls.pem
    http-request return status 200 content-type application/json lf-file /etc/webhook/response.json
"""
_RESPONSE = (
    '{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": {"allowed": false, '
    f'"uid": "%[req.body,json_query($.request.uid)]", "status": {{"message": "{_DENIAL}"}}}}}}'
)
_RESTRICTED = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


def write_webhook_image(path: Path) -> None:
    files = host_programs.program_with_libraries(host_programs.resolve_program("haproxy"), "haproxy")
    config = {"Entrypoint": ["/haproxy", "-f", "/etc/webhook/haproxy.cfg"]}
    layers = [oci.build_layer(files)]
    oci.write_image(path, name=_WEBHOOK_IMAGE, arch=os.uname().machine, layers=layers, config=config)


def create_ca() -> certificates.CertificateAuthority:
    return certificates.create_ca("walk", "ecdsa-p256", datetime.timedelta(days=2), _now())


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


def _pod(name: str, node: str, main: Object, **spec: object) -> Object:
    identity = {"runAsNonRoot": True, "runAsUser": 1000, "fsGroup": 1000}
    return pod(
        name,
        main | {"securityContext": _RESTRICTED},
        labels={"app": name},
        nodeSelector={"kubernetes.io/hostname": node},
        tolerations=[{"operator": "Exists"}],
        securityContext=identity | {"seccompProfile": {"type": "RuntimeDefault"}},
        **spec,
    )


def _object(api_version: str, kind: str, name: str, **fields: object) -> Object:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def _objects() -> Iterator[Object]:
    ca = create_ca()
    subject = certificates.Subject(
        common_name="webhook", usages=("server",), sans=(f"webhook.{NAMESPACE}.svc",)
    )
    pair = certificates.issue_key_pair(subject, ca, "ecdsa-p256", datetime.timedelta(days=1), _now())
    files = {
        "tls.pem": (pair.certificate + pair.key).decode(),
        "haproxy.cfg": _HAPROXY,
        "response.json": _RESPONSE,
    }
    yield _object("v1", "Secret", "webhook", stringData=files)
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
    yield _object("v1", "PersistentVolumeClaim", "data", spec=claim | {"storageClassName": "node-storage"})
    server = web_server(volumeMounts=[{"name": "data", "mountPath": "/data"}])
    server["readinessProbe"]["timeoutSeconds"] = 10
    yield _pod(
        "web", "w1", server, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    )
    mounts = [{"name": "files", "mountPath": "/etc/webhook"}]
    haproxy = {"name": "main", "image": _WEBHOOK_IMAGE, "volumeMounts": mounts}
    yield _pod("webhook", "w1", haproxy, volumes=[{"name": "files", "secret": {"secretName": "webhook"}}])
    yield from (_pod(name, "cp1", container("sleep", "infinity")) for name in ("client", "stranger"))
    yield service("web", type="LoadBalancer", ports=[{"port": 80, "targetPort": 9376, "nodePort": 30080}])
    yield service("webhook")
    rules = [{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]
    policy = {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": rules}
    yield _object("networking.k8s.io/v1", "NetworkPolicy", "web", spec=policy)
    webhook = {
        "name": "walk.example.com",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "rules": [
            {
                "apiGroups": [""],
                "apiVersions": ["v1"],
                "operations": ["CREATE"],
                "resources": ["podtemplates"],
            }
        ],
        "clientConfig": {
            "service": {"namespace": NAMESPACE, "name": "webhook", "port": 80},
            "caBundle": base64.b64encode(ca.pair.certificate).decode(),
        },
    }
    yield _object(
        "admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "walk", webhooks=[webhook]
    )


class Workload:
    """Starts the workload. `enforces_policies` is false for a pod network that ignores NetworkPolicies."""

    def __init__(self, cluster: Cluster, *, enforces_policies: bool) -> None:
        self._enforces_policies = enforces_policies
        cluster.kubectl("create", "namespace", NAMESPACE)
        eventually(
            lambda: cluster.try_kubectl("-n", NAMESPACE, "get", "serviceaccount", "default").returncode == 0,
            what="the namespace's service account",
        )
        cluster.kubectl("-n", NAMESPACE, "create", "-f", "-", text="\n".join(map(json.dumps, _objects())))
        cluster.wait("pods", "--all", condition="condition=Ready", namespace=NAMESPACE, seconds=180)
        # The kubelets' serving certificates may still be on their way.
        eventually(
            lambda: _exec(cluster, "web", "echo kept >/data/file && echo done"), what="a write to the PVC"
        )
        self._containers = _containers(cluster)

    def problems(self, cluster: Cluster) -> Iterator[str]:
        if (containers := _containers(cluster)) != self._containers:
            yield f"containers were restarted: {self._containers} became {containers}"
        if (text := _exec(cluster, "web", "cat /data/file")) != "kept":
            yield f"the file in the PVC has {text!r}"
        if (text := _exec(cluster, "client", "/bin/wget -q -T 10 -O - http://web")) != "web":
            yield f"the Service responds with {text!r}"
        if self._enforces_policies and _exec(cluster, "stranger", "/bin/wget -q -T 1 -O - http://web"):
            yield "the NetworkPolicy is not enforced"
        template = _object(
            "v1", "PodTemplate", "denied", template={"spec": {"containers": [container("true")]}}
        )
        result = cluster.try_kubectl("-n", NAMESPACE, "create", "-f", "-", text=json.dumps(template))
        if _DENIAL not in result.stderr:
            yield f"the webhook was not called: {result.stdout}{result.stderr}"


def _exec(cluster: Cluster, name: str, script: str) -> str:
    return cluster.try_kubectl("-n", NAMESPACE, "exec", name, "--", "sh", "-c", script).stdout.strip()


def _containers(cluster: Cluster) -> dict[str, str]:
    return {
        item["metadata"]["name"]: item["status"]["containerStatuses"][0].get("containerID", "")[-8:]
        for item in cluster.get("pods", namespace=NAMESPACE)["items"]
    }
