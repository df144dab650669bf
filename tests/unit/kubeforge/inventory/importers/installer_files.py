"""Other installers' files, and their conversion."""

import textwrap
from pathlib import Path

import pytest

from kubeforge.cli import main
from kubeforge.inventory import load, model

K0SCTL = """
    apiVersion: k0sctl.k0sproject.io/v1beta1
    kind: Cluster
    metadata: {name: shop}
    spec:
      hosts:
        - role: controller
          ssh: {address: 10.0.0.1, user: root, port: 22, keyPath: ~/.ssh/id_rsa}
        - role: controller+worker
          hostname: both
          privateAddress: 10.1.0.2
          ssh: {address: 10.0.0.2}
        - role: controller
          openSSH: {address: 10.0.0.3, options: {ForwardAgent: true}}
        - role: worker
          installFlags: ["--labels=disk=fast,tier=web", --taints, "dedicated=gpu:NoSchedule", --debug]
          ssh: {address: 10.0.0.4, bastion: {address: 10.0.0.9, user: jump, port: 2222}}
      k0s:
        version: 1.33.2+k0s.0
        config:
          kind: ClusterConfig
          spec:
            api: {externalAddress: lb.example, port: 8443, sans: [lb.example]}
            network: {provider: calico, podCIDR: 10.5.0.0/16, kubeProxy: {mode: iptables}}
            controllerManager: {extraArgs: {node-monitor-period: 2s}}
            extensions:
              helm:
                repositories:
                - {name: stable, url: "https://charts.example"}
                - {name: private, url: "https://private.example", username: me, password: s3cret}
                charts:
                - name: second
                  order: 2
                  chartname: private/app
                  version: 1.2.3
                - name: first
                  chartname: stable/proxy
                  version: 14.6.1
                  namespace: edge
                  timeout: 20m
                  values: |
                    replicas: 2
                    summary: "{{ $labels.pod }}"
"""
KUBEADM = """
    apiVersion: kubeadm.k8s.io/v1beta4
    kind: InitConfiguration
    nodeRegistration:
      name: first
      taints: []
      kubeletExtraArgs: [{name: node-labels, value: disk=fast}, {name: v, value: "4"}]
    localAPIEndpoint: {advertiseAddress: 10.100.0.1, bindPort: 6443}
    ---
    apiVersion: kubeadm.k8s.io/v1beta3
    kind: ClusterConfiguration
    clusterName: shop
    kubernetesVersion: v1.33.0
    controlPlaneEndpoint: api.example:8443
    networking: {podSubnet: 10.5.0.0/16, serviceSubnet: 10.96.0.0/16, dnsDomain: shop.local}
    apiServer: {extraArgs: {profiling: "false"}, certSANs: [api.example], extraVolumes: [{name: x}]}
    etcd: {external: {endpoints: ["https://10.100.0.10:2379"], caFile: /ca.crt}}
    encryptionAlgorithm: ECDSA-P384
    ---
    apiVersion: kubelet.config.k8s.io/v1beta1
    kind: KubeletConfiguration
    maxPods: 200
    ---
    apiVersion: kubeproxy.config.k8s.io/v1alpha1
    kind: KubeProxyConfiguration
    mode: ipvs
"""


def convert_inventory(
    kind: str, content: str, directory: Path, capsys: pytest.CaptureFixture[str]
) -> tuple[model.Inventory, str]:
    """The generated inventory and the command's output."""
    source, target = directory / "theirs", directory / "ours.yml"
    source.write_text(textwrap.dedent(content).lstrip())
    assert main.run(["init", "--from", kind, str(source), "-o", str(target)]) == 0
    output = capsys.readouterr().out
    comments = "".join(target.read_text().replace("#", "").split())
    summary_lines = output.partition("Still to do:")[0].splitlines()
    assert all("".join(line.split()) in comments for line in summary_lines if line.startswith("  "))
    return load.load(target), output


def listed(output: str) -> set[str]:
    """The names under "Not imported"."""
    section = output.partition("Not imported:\n")[2].partition("\n\n")[0]
    return {line.strip().partition(": ")[0] for line in section.splitlines()}


def write_files(directory: Path, files: dict[str, str]) -> None:
    for name, content in files.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(content)
