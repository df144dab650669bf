"""Role variables match the roles' argument specs, which site.yml does not check on every run."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest
import yaml

from control_plane.controller_manager.companion.__main__ import CONTROLLERS as COMPANION_CONTROLLERS
from kubeforge.inventory import model
from tests.component.kubeforge.role_checks import FACTS, ROOT, run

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


@pytest.mark.parametrize("present", [True, False])
def test_hugetlb_is_disabled_only_on_machines_without_the_controller(tmp_path: Path, present: bool) -> None:
    check = {"that": f"containerd_disable_hugetlb_controller is sameas {not present}"}
    tasks = [{"name": "Check", "ansible.builtin.assert": check}]
    play = {"name": "Check", "hosts": "cluster", "gather_facts": False, "tasks": tasks}
    facts = {**FACTS, "hugetlb": present}
    result = run(tmp_path, ROOT / "inventories/single.yml", [play], kubeforge_machine=facts)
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


def test_control_plane_machines_reserve_memory_unless_the_inventory_does(tmp_path: Path) -> None:
    content = yaml.safe_load((ROOT / "inventories/local.yml").read_text())
    machines = content["all"]["children"]["control_plane"]["hosts"]
    machines["cp2"]["kubelet"] = {"system_reserved": {"memory": "2Gi"}}
    machines["cp3"]["kubelet"] = {"kube_reserved": {"cpu": "1"}}
    file = tmp_path / "reserved.yml"
    file.write_text(yaml.safe_dump(content))
    expected = {"cp1": {"memory": "1024Mi"}, "cp3": {"cpu": "1", "memory": "1024Mi"}}
    condition = "kubelet_config.kubeReserved | default({}) == wanted[inventory_hostname] | default({})"
    plays = [
        {
            "hosts": "cluster",
            "gather_facts": False,
            "tasks": [{"ansible.builtin.assert": {"that": condition}}],
        }
    ]
    result = run(tmp_path, file, plays, wanted=expected)
    assert (result.code, result.failures) == (0, ()), result.log.read_text()


def role_variables(role: str) -> list[str]:
    return [str(ROOT / "roles" / role / kind / "main.yml") for kind in ("defaults", "vars")]


def test_audit_policy_is_written_only_if_the_api_server_reads_it(tmp_path: Path) -> None:
    path = "/etc/kubernetes/audit-policy.yaml"
    adopted = {"audit-policy-file": f"/etc/kubernetes/pki/adopted{path}"}
    cases = ((True, {}, True), (False, {}, False), (False, adopted, False), (True, adopted, False))
    [configure, *_] = yaml.safe_load((ROOT / "roles/kube_apiserver/tasks/configure.yml").read_text())
    tasks = [
        {
            "name": "Check",
            "ansible.builtin.assert": {
                "that": f"('{path}' in files | map(attribute='dest')) == {is_written}"
            },
            "vars": {
                "kube_apiserver_hardened": is_hardened,
                "kube_apiserver_extra_flags": extra,
                "files": configure["kubeforge.machine.files"]["files"],
            },
        }
        for is_hardened, extra, is_written in cases
    ]
    play = {"name": "Check", "hosts": "control_plane", "gather_facts": False, "tasks": tasks}
    play |= {"vars_files": role_variables("kube_apiserver")}
    result = run(tmp_path, ROOT / "inventories/single.yml", [play])
    assert (result.code, result.failures) == (0, ()), result.log.read_text()


def test_audit_flags_merge_with_default_audit_log_unless_custom_backend_is_set(tmp_path: Path) -> None:
    cases = (
        ({"audit-log-maxage": "90"}, "flags['audit-log-maxage'] == '90' and 'audit-log-path' in flags"),
        ({"audit-log-path": "-"}, "flags['audit-log-path'] == '-' and 'audit-policy-file' in flags"),
        ({"audit-policy-file": "/p"}, "flags['audit-policy-file'] == '/p' and 'audit-log-path' in flags"),
        ({"audit-policy-file": "/p", "audit-webhook-config-file": "/w"}, "'audit-log-path' not in flags"),
    )
    tasks = [
        {
            "name": "Check",
            "ansible.builtin.assert": {"that": condition},
            "vars": {
                "kube_apiserver_hardened": True,
                "kube_apiserver_extra_flags": extra,
                "flags": "{{ __kube_apiserver_unit.flags }}",
            },
        }
        for extra, condition in cases
    ]
    play = {"name": "Check", "hosts": "control_plane", "gather_facts": False, "tasks": tasks}
    play |= {"vars_files": role_variables("kube_apiserver")}
    result = run(tmp_path, ROOT / "inventories/single.yml", [play])
    assert (result.code, result.failures) == (0, ()), result.log.read_text()


def test_keepalived_vip_guard_template_renders_valid_json(tmp_path: Path) -> None:
    template = ROOT / "roles/keepalived/templates/address_guard.json.j2"
    task = {
        "name": "Check",
        "ansible.builtin.assert": {"that": ["guard.priority == 190", "guard.peers == ['10.0.0.1']"]},
        "vars": {
            "keepalived_virtual_address": "10.0.0.9",
            "keepalived_address": "10.0.0.2",
            "keepalived_machines": ["10.0.0.1", "10.0.0.2"],
            "keepalived_interface": "eth0",
            "guard": f"{{{{ (lookup('template', '{template}') | from_json).instances[0] }}}}",
        },
    }
    play = {"name": "Check", "hosts": "control_plane", "gather_facts": False, "tasks": [task]}
    result = run(
        tmp_path, ROOT / "inventories/single.yml", [play | {"vars_files": role_variables("keepalived")}]
    )
    assert (result.code, result.failures) == (0, ()), result.log.read_text()


def test_upstream_controller_manager_leaves_our_controllers_to_its_companion(tmp_path: Path) -> None:
    selection = ",".join(("*", "-ttl", *(f"-{name}" for name in COMPANION_CONTROLLERS)))
    files = {
        "manager": "__kube_controller_manager_unit",
        "companion": "__kube_controller_manager_companion_unit",
        "kubelet": "__kubelet_unit",
    }
    template = str(ROOT / "templates/service.j2")
    tasks = [
        {
            "ansible.builtin.template": {"src": template, "dest": str(tmp_path / name), "mode": "0600"},
            "vars": {"unit": f"{{{{ {variable} }}}}", "ansible_python_interpreter": sys.executable},
            "delegate_to": "localhost",
        }
        for name, variable in files.items()
    ]
    play = {"name": "Render", "hosts": "control_plane", "gather_facts": False, "tasks": tasks}
    play |= {"vars_files": [*role_variables("kube_controller_manager"), *role_variables("kubelet")]}
    binary = {"program": "/opt/kubeforge/software/binary", "omitted_flags": ["gateway"]}
    play["vars_files"].append(str(tmp_path / "overrides.json"))
    overrides = {
        "kube_controller_manager_upstream": binary,
        "kubelet_upstream": binary,
        "kube_controller_manager_gateway": "nodes",
        "kube_controller_manager_extra_flags": {"controllers": selection, "concurrent-job-syncs": "9"},
    }
    (tmp_path / "overrides.json").write_text(json.dumps(overrides))
    result = run(tmp_path, ROOT / "inventories/single.yml", [play])
    assert (result.code, result.failures) == (0, ()), result.log.read_text()
    manager, companion, kubelet = ((tmp_path / name).read_text().split() for name in files)
    assert "--controllers=*,-ttl,-certificatesigningrequest-approving-controller" in manager
    assert "Wants=companion-controllers.service" in manager and "--gateway=nodes" not in manager
    assert {f"--controllers={selection}", "--gateway=nodes", "PartOf=kube-controller-manager.service"} <= set(
        companion
    )
    assert "--concurrent-job-syncs=9" not in companion
    assert "/var/lib/kubelet/pki/kubelet-client-current.pem" in kubelet


def test_machines_accept_both_pod_cidrs_during_a_migration(tmp_path: Path) -> None:
    file = tmp_path / "everything.yml"
    file.write_text(EVERYTHING)
    other = {"pod_cidr": "172.20.0.0/16,fd00:10:244::/48"}
    migration = model.Migration(kind="pod_cidr", phase="add", step="add_pod_cidr", other=other)
    both = "'10.244.0.0/16,172.20.0.0/16,fd00:10:244::/48'"
    conditions = [
        *(
            f"{name} == {both}"
            for name in ("kube_network_cluster_cidr", "cluster_dns_cluster_cidr", "base_firewall_pods")
        ),
        f"base_firewall_groups.pods | join(',') == {both}",
        "kube_proxy_cluster_cidr == kube_controller_manager_cluster_cidr == '10.244.0.0/16,fd00:10:244::/56'",
        "kube_proxy_config.detectLocalMode == 'BridgeInterface'",
        "kube_controller_manager_extra_flags['allocate-node-cidrs'] == 'false'",
        "kube_apiserver_extra_flags['max-requests-inflight'] == '800'",
    ]
    tasks = [{"name": "Check", "ansible.builtin.assert": {"that": conditions}}]
    play = {"name": "Check", "hosts": "cp1", "gather_facts": False, "tasks": tasks}
    result = run(tmp_path, file, [play], migration=migration)
    assert (result.code, result.failures) == (0, ()), result.log.read_text()


def test_tenant_settings_combine_with_the_users_own_flags(tmp_path: Path) -> None:
    plugins, deny = "enable-admission-plugins", "DenyServiceExternalIPs"
    cleaner = "legacy-serviceaccount-token-cleaner-controller"
    cases = (
        ("apiserver", False, {}, plugins, "NodeRestriction"),
        ("apiserver", True, {}, plugins, f"NodeRestriction,{deny}"),
        ("apiserver", True, {plugins: "AlwaysPullImages"}, plugins, f"AlwaysPullImages,{deny}"),
        ("apiserver", True, {plugins: f"{deny},NodeRestriction"}, plugins, f"{deny},NodeRestriction"),
        ("controller_manager", True, {}, "controllers", "*,bootstrapsigner,tokencleaner"),
        ("controller_manager", False, {"controllers": "*"}, "controllers", f"*,-{cleaner}"),
        ("controller_manager", False, {"controllers": f"*,{cleaner}"}, "controllers", f"*,{cleaner}"),
    )
    tasks = [
        {
            "name": "Check",
            "ansible.builtin.assert": {"that": f"__kube_{role}_unit.flags['{flag}'] == '{expected}'"},
            "vars": {
                "kube_apiserver_deny_external_ips": is_on,
                "kube_controller_manager_clean_up_legacy_tokens": is_on,
                f"kube_{role}_extra_flags": extra,
            },
        }
        for role, is_on, extra, flag, expected in cases
    ]
    play = {"name": "Check", "hosts": "control_plane", "gather_facts": False, "tasks": tasks}
    play |= {"vars_files": role_variables("kube_apiserver") + role_variables("kube_controller_manager")}
    result = run(tmp_path, ROOT / "inventories/single.yml", [play])
    assert (result.code, result.failures) == (0, ()), result.log.read_text()
