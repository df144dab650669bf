"""`dev --check` names the built-in replacements, and what they cannot serve."""

import json

import yaml

from kubeforge.cli import main

GATEWAY = "gateway.networking.k8s.io/v1"
CLAIM = "resources: {requests: {storage: 1Gi}}, accessModes: "
WORKLOAD = "selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [%s]}}"
#: The apiVersion, kind, name and spec of each object, and a part of its only finding.
CASES = (
    ("metallb.io/v1beta1", "IPAddressPool", "pool", "", "metal_load_balancer"),
    ("traefik.io/v1alpha1", "IngressRoute", "route", "", "has no UDP"),
    ("upgrade.cattle.io/v1", "Plan", "plan", "", "kubeforge up"),
    ("helm.cattle.io/v1", "HelmChart", "chart", "chart: ingress-nginx", "gateway.nginx_class"),
    ("helm.toolkit.fluxcd.io/v2", "HelmRelease", "flux", "chart: {spec: {chart: metallb}}", "metal_load"),
    ("snapshot.storage.k8s.io/v1", "VolumeSnapshot", "snapshot", "", "installs this kind"),
    ("cert-manager.io/v1", "Issuer", "issuer", "", '": add its CustomResourceDefinition'),
    (
        "apps/v1",
        "Deployment",
        "top",
        WORKLOAD % "{name: a, image: r.example:5/metrics-server:v1}",
        "metrics API",
    ),
    (
        "apps/v1",
        "Deployment",
        "web",
        WORKLOAD % "{name: a, image: my-coredns}, {name: b, image: promtail}",
        "",
    ),
    ("v1", "PersistentVolumeClaim", "shared", CLAIM + "[ReadWriteMany]", "does not serve ReadWriteMany"),
    ("v1", "PersistentVolumeClaim", "nfs", CLAIM + "[ReadWriteMany], storageClassName: nfs", ""),
    (
        "v1",
        "PersistentVolumeClaim",
        "k3s",
        CLAIM + "[ReadWriteOnce], storageClassName: local-path",
        "classes",
    ),
    ("v1", "ConfigMap", "coredns-custom", None, "dns.hosts"),
    (GATEWAY, "HTTPRoute", "valid", "rules: [{backendRefs: [{name: a, port: 80}]}]", ""),
    (GATEWAY, "HTTPRoute", "typo", "hostname: a.example", 'unknown field "spec.hostname"'),
    (
        *(GATEWAY, "HTTPRoute", "filter"),
        "rules: [{filters: [{type: ExtensionRef, extensionRef: {group: a.io, kind: Auth, name: a}}]}]",
        "does not serve the filter ExtensionRef",
    ),
    (
        GATEWAY,
        "Gateway",
        "udp",
        "gatewayClassName: kubeforge, listeners: [{name: a, port: 53, protocol: UDP}]",
        "UDP",
    ),
    (GATEWAY, "UDPRoute", "dns", "", "does not serve this kind"),
)


def test_each_object_gets_the_replacement_or_its_limit(tmp_path, capsys):
    for api_version, kind, name, spec, _ in CASES:
        manifest = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}}
        manifest |= {} if spec is None else {"spec": yaml.safe_load(f"{{{spec}}}")}
        (tmp_path / f"{name}.json").write_text(json.dumps(manifest))
    main.run(["dev", "-o", "json", "--check", str(tmp_path)])
    findings = json.loads(capsys.readouterr().out)["findings"]
    for _, kind, name, _, expected in CASES:
        messages = [finding["message"] for finding in findings if finding["object"] == f"{kind} {name}"]
        assert [expected in message for message in messages] == ([True] if expected else []), (name, messages)


def test_objects_that_rely_on_k3s_get_advice(tmp_path, capsys):
    volumes = "volumes: [{name: a, hostPath: {path: %s}}], containers: [{name: a, image: a}]"
    (tmp_path / "all.yaml").write_text(f"""
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: retain}}
provisioner: rancher.io/local-path
---
apiVersion: v1
kind: Pod
metadata: {{name: socket}}
spec: {{{volumes % "/run/k3s/containerd/containerd.sock"}}}
---
{{apiVersion: v1, kind: Pod, metadata: {{name: other}}, spec: {{{volumes % "/run/k3something"}}}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: cni}}
spec:
  selector: {{matchLabels: {{a: b}}}}
  template:
    metadata: {{labels: {{a: b}}}}
    spec: {{{volumes % "/var/lib/rancher/k3s/agent/etc/cni/net.d"}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {{name: photos, labels: {{a: b}}}}
spec: {{storageClassName: local-path, accessModes: [ReadWriteMany], capacity: {{storage: 1Gi}},
  hostPath: {{path: /a}}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: photos}}
spec: {{{CLAIM}[ReadWriteMany], storageClassName: local-path, selector: {{matchLabels: {{a: b}}}}}}
""")
    main.run(["dev", "-o", "json", "--check", str(tmp_path)])
    messages = {item["object"]: item["message"] for item in json.loads(capsys.readouterr().out)["findings"]}
    assert messages.keys() == {"StorageClass retain", "Pod socket", "DaemonSet cni"}
    assert "node-storage.kubeforge.io" in messages["StorageClass retain"]
    assert "use /run/containerd/containerd.sock" in messages["Pod socket"]
    assert "use /etc/cni/net.d" in messages["DaemonSet cni"]
