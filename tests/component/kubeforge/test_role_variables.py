"""Role variables match the roles' argument specs, which site.yml does not check on every run."""

from pathlib import Path

import pytest
import yaml

from tests.component.kubeforge.role_checks import ROOT, run

EVERYTHING = """all:
  vars:
    kubeforge:
      api: {vip: 192.0.2.9}
      pod_cidr: 10.244.0.0/16,fd00:10:244::/56
      service_cidr: 10.96.0.0/12,fd00:10:96::/112
      metal_load_balancer: {addresses: [192.0.2.100-192.0.2.110]}
      network:
        encryption: ipsec
        bgp: {asn: 64512, peers: [{address: 192.0.2.1, asn: 64513, password: !unsafe "a{{b"}]}
      encryption_at_rest: secretbox
      backup: {schedule: 1d, target: "s3://one/two", s3: {region: eu-west-1}}
      registries:
        docker.io: {mirrors: ["https://mirror.example"], username: me, password: secret}
        "*": {insecure: true}
      logs: {store: loki, url: "https://loki.example", pod_labels: [app], audit: true, journal: true}
      monitoring: {enabled: true}
      runtimes: {crun: {}, gvisor: {path: /opt/containerd-shim-runsc-v1, config: /etc/runsc.toml}}
      component_flags: {kube-apiserver: {max-requests-inflight: "800"}, etcd: {snapshot-count: "5000"}}
  children:
    control_plane:
      hosts:
        cp1: {ansible_host: 192.0.2.11, kubeforge_address: "192.0.2.11,2001:db8::11"}
        cp2: {ansible_host: 192.0.2.12}
        cp3: {ansible_host: 192.0.2.13}
    workers:
      hosts:
        w1:
          ansible_host: 192.0.2.21
          kubeforge_node_labels: {disk: fast}
          kubeforge_node_taints: ["dedicated=batch:NoSchedule"]
"""


@pytest.mark.parametrize("name", ["local.yml", "single.yml", "everything.yml"])
def test_role_variables_satisfy_argument_specs(tmp_path: Path, name: str) -> None:
    file = ROOT / "inventories" / name
    if not file.exists():
        file = tmp_path / name
        file.write_text(EVERYTHING)
    result = run(tmp_path, file)
    assert (result.code, result.failures) == (0, ()), result.log.read_text()


def test_role_variable_of_wrong_type_fails_validation(tmp_path: Path) -> None:
    result = run(tmp_path, ROOT / "inventories/single.yml", kubeforge_log_verbosity="loud")
    assert "log_verbosity" in result.failures[0].cause


def test_haproxy_maxconn_is_sized_for_thousand_nodes(tmp_path: Path) -> None:
    content = yaml.safe_load((ROOT / "inventories/local.yml").read_text())
    content["all"]["vars"]["kubeforge"] = {"name": "large", "pod_cidr": "10.128.0.0/12"}
    workers = {f"w{n}": {"ansible_host": f"127.1.{n // 200}.{n % 200 + 1}"} for n in range(1000)}
    content["all"]["children"]["workers"]["hosts"] = workers
    file = tmp_path / "large.yml"
    file.write_text(yaml.safe_dump(content))
    assertion = {"ansible.builtin.assert": {"that": "haproxy_maxconn >= 10 * 1000"}}
    result = run(tmp_path, file, [{"hosts": "load_balancer", "gather_facts": False, "tasks": [assertion]}])
    assert (result.code, result.failures) == (0, ()), result.log.read_text()
