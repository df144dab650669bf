"""Steady, ordinary use of a cluster. Each activity uses new names, and removes what it has created."""

import json
import os
from collections.abc import Callable

from tests.e2e.cluster import Cluster, Object, container, eventually, service, web_deployment
from tests.support import certs

_WAIT_SECONDS = 300


def _object(api_version: str, kind: str, name: str, **fields: object) -> Object:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def pods(cluster: Cluster, name: str) -> None:
    """A Deployment with a Service and an Ingress, whose pods are used with exec and logs."""
    cluster.apply(web_deployment(name, 2), service(name), namespace=name)
    cluster.kubectl("-n", name, "create", "ingress", name, f"--rule={name}.example/*={name}:80")
    cluster.wait(f"deployment/{name}", condition="condition=Available", namespace=name, seconds=_WAIT_SECONDS)
    request = ("-n", name, "exec", f"deployment/{name}", "--", "/bin/wget", "-qO-", f"http://{name}/")
    eventually(
        lambda: name in cluster.try_kubectl(*request).stdout, seconds=_WAIT_SECONDS, what="the Service"
    )
    cluster.kubectl("-n", name, "logs", "-l", f"app={name}")


def jobs(cluster: Cluster, name: str) -> None:
    """A Job that reads a Secret, and writes to a volume of its own."""
    secret = _object("v1", "Secret", name, stringData={"greeting": name, "padding": os.urandom(8192).hex()})
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
    volumes = [
        {"name": "secret", "secret": {"secretName": name}},
        {"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}},
    ]
    mounts = [{"name": volume["name"], "mountPath": f"/{volume['name']}"} for volume in volumes]
    main = container("sh", "-c", "tee /data/copy </secret/greeting", volumeMounts=mounts)
    template = {"spec": {"restartPolicy": "Never", "containers": [main], "volumes": volumes}}
    cluster.apply(secret, _object("batch/v1", "Job", name, spec={"template": template}), namespace=name)
    cluster.wait(f"job/{name}", condition="condition=Complete", namespace=name, seconds=_WAIT_SECONDS)
    assert cluster.kubectl("-n", name, "logs", "-l", f"job-name={name}").strip() == name


def custom_resources(cluster: Cluster, name: str) -> None:
    """A CRD in a new group, with a validation rule and a few objects."""
    group = f"{name}.example.com"
    size = {"type": "integer", "x-kubernetes-validations": [{"rule": f"self < 10 || '{name}' == ''"}]}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"size": size}}}
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    crd = _object("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"widgets.{group}", spec=spec)
    cluster.apply(crd, namespace=name)
    cluster.wait(f"crd/widgets.{group}", condition="condition=Established", seconds=_WAIT_SECONDS)
    cluster.apply(*(_object(f"{group}/v1", "Widget", f"w{n}", size=n) for n in range(5)), namespace=name)
    cluster.kubectl("delete", "crd", f"widgets.{group}", seconds=_WAIT_SECONDS)


def client_certificate(cluster: Cluster, name: str) -> None:
    """A new user with a certificate for ten minutes, who logs in."""
    key = certs.new_key()
    spec = {
        "request": certs.base64_pem(certs.signing_request(name, key)),
        "signerName": "kubernetes.io/kube-apiserver-client",
        "expirationSeconds": 600,
        "usages": ["client auth"],
    }
    cluster.apply(
        _object("certificates.k8s.io/v1", "CertificateSigningRequest", name, spec=spec), namespace=name
    )
    cluster.kubectl("certificate", "approve", name)
    certificate = eventually(
        lambda: cluster.get("csr", name)["status"].get("certificate"),
        seconds=_WAIT_SECONDS,
        what="a certificate",
    )
    config = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json"))
    config["users"][0]["user"] = {
        "client-certificate-data": certificate,
        "client-key-data": certs.base64_pem(key),
    }
    kubeconfig = cluster.state.parent / "user.conf"
    kubeconfig.touch(mode=0o600)
    kubeconfig.write_text(json.dumps(config))
    assert name in cluster.kubectl("--kubeconfig", str(kubeconfig), "auth", "whoami")
    cluster.kubectl("delete", "csr", name)


def serving_certificate(cluster: Cluster, name: str) -> None:
    """A new certificate, which the gateway loads."""
    host, key = f"tls.{name}.example", certs.new_key()
    data = {
        "tls.crt": certs.base64_pem(certs.certificate(host, key, sans=[host])),
        "tls.key": certs.base64_pem(key),
    }
    cluster.apply(_object("v1", "Secret", "own", type="kubernetes.io/tls", data=data), namespace=name)
    cluster.kubectl("-n", name, "create", "ingress", "own", f"--rule={host}/*={name}:80,tls=own")


ACTIVITIES: tuple[Callable[[Cluster, str], None], ...] = (
    pods,
    jobs,
    custom_resources,
    client_certificate,
    serving_certificate,
)


def run_once(cluster: Cluster, name: str) -> None:
    """Runs all activities in a new namespace of this name."""
    cluster.kubectl("create", "namespace", name)
    for activity in ACTIVITIES:
        activity(cluster, name)
    cluster.kubectl("delete", "namespace", name, "--wait=false")
