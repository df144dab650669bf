"""An example value for every setting, grouped into features that the walks turn on and off.

A new setting needs an example here, or an entry in `EXEMPT` that says why it cannot have one. The clouds'
settings are in `cloud/examples.py`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

PREFIX = "10.94.0"
HOST, CONTROL_PLANE, WORKER, VIP = (f"{PREFIX}.{octet}" for octet in (1, 11, 12, 9))
LOG_PORT = 13100
#: The walk replaces these with a generated certificate, and with the package mirror's names.
CA_CERTIFICATE, MIRROR_HOSTS = "<CA certificate>", "<mirror hosts>"


@dataclass(frozen=True)
class Feature:
    """Settings by dotted name, and the worker's own variables. `kubelet` has the worker's kubelet settings.

    A `fixed` feature cannot change on a running cluster, so it is on or off for a whole walk.
    """

    settings: Mapping[str, Any] = field(default_factory=dict)
    worker: Mapping[str, Any] = field(default_factory=dict)
    kubelet: Mapping[str, Any] = field(default_factory=dict)
    fixed: bool = False


#: Every inventory has these.
BASE = {
    "name": "walk",
    "api.vip": VIP,
    "api.port": 8443,
    "images.archives": ["webhook.tar"],
}
FEATURES = {
    "flannel": Feature(
        {
            "network.plugin": "flannel",
            "addons": [{"name": "flannel", "manifests": ["kube-flannel.yml"]}],
            "images.archives": ["flannel.tar", "plugin.tar"],
        },
        fixed=True,
    ),
    "dual-stack": Feature(
        {
            "pod_cidr": "10.244.0.0/16,fd00:10:244::/56",
            "service_cidr": "10.96.0.0/12,fd00:10:96::/112",
            "node_cidr_mask_size_ipv6": 66,
        },
        fixed=True,
    ),
    "sqlite": Feature({"datastore": "sqlite", "cluster_domain": "walk.example"}, fixed=True),
    # The walk itself sets up this one, and the next one adds the control-plane machine to the load balancers.
    "default-deny-firewall": Feature(),
    "second-load-balancer": Feature({"api.vip_interface": "eth0"}),
    "unmanaged-firewall": Feature({"manage_firewall": False}),
    "restricted": Feature({"hardening": "restricted", "allowed_external_ips": {"default": ["192.0.2.80"]}}),
    "not-hardened": Feature(
        {"hardening": "none", "encryption_at_rest": "aescbc", "clean_up_legacy_tokens": False}
    ),
    "vxlan": Feature({"network.mode": "vxlan", "network.mtu": 1400, "network.vxlan_port": 4790}),
    "iptables": Feature({"proxy_mode": "iptables", "proxy_config": {"conntrack": {"min": 262144}}}),
    "bgp": Feature(
        {
            "network.bgp.asn": 64512,
            "network.bgp.peers": [{"address": f"{PREFIX}.2", "asn": 64513, "password": "example"}],
            "network.bgp.announce": ["pods"],
        }
    ),
    "metal-load-balancer": Feature(
        {
            "metal_load_balancer.addresses": [f"{PREFIX}.100-{PREFIX}.103"],
            "metal_load_balancer.avoid_buggy_addresses": True,
            "metal_load_balancer.pools": [{"name": "extra", "addresses": [f"{PREFIX}.110"]}],
            "metal_load_balancer.interface": "eth0",
            "metal_load_balancer.router_ids": "60-70",
        }
    ),
    "gateway": Feature({"gateway.enabled": True}),
    "gateway-options": Feature(
        {
            "gateway.node_selector": {"example.com/rack": "a"},
            "gateway.timeout": "2m",
            "gateway.max_connections": 500,
            "gateway.max_header_kib": 64,
            "gateway.nginx_class": True,
            "gateway.classes": ["internal"],
            "gateway.default_certificate": "default/fallback",
            "gateway.external_name_hosts": ["files.example"],
            "gateway.access_log": False,
            "gateway.trusted_proxies": ["203.0.113.0/24"],
            "gateway.proxy_protocol_sources": ["203.0.113.10"],
            "gateway.shared_client_cas": ["default/client-ca"],
            "gateway.host_namespaces": {"api.example": ["blog", "shop"]},
            "gateway.shared_hosts": ["*.shared.example"],
            "gateway.auth_url_hosts": ["sso.example"],
        },
        worker={"kubeforge_node_labels": {"example.com/rack": "a"}},
    ),
    "dns": Feature(
        {
            "dns.port": 53,
            "dns.upstream_servers": [HOST],
            "dns.stub_domains": {"corp.example": [HOST]},
            "dns.resolv_conf": f"nameserver {HOST}\nsearch corp.example",
            "dns.hosts": {"git.example": ["192.0.2.7"]},
        }
    ),
    "monitoring": Feature({"monitoring.enabled": True}),
    "tracing": Feature({"tracing.endpoint": f"{HOST}:14317", "tracing.sampling_rate_per_million": 500}),
    "no-metrics-server": Feature({"metrics_server": False}),
    "logs": Feature(
        {
            "logs.store": "loki",
            "logs.url": f"http://{HOST}:{LOG_PORT}",
            "logs.token": "example",
            "logs.tenant": "walk",
            "logs.labels": {"cluster": "walk"},
            "logs.pod_labels": ["app"],
            "logs.audit": True,
            "logs.journal": True,
            "logs.disk": "100Mi",
        }
    ),
    "backup": Feature({"backup.schedule": "0 3 29 2 *", "backup.keep": 3}),
    "containerd": Feature(
        {
            "registries": {
                "registry.example:5000": {
                    "mirrors": [f"https://{PREFIX}.2:5000"],
                    "fallback": False,
                    "username": "example",
                    "password": "secret",
                    "ca": CA_CERTIFICATE,
                }
            },
            "http_proxy.url": f"http://{PREFIX}.2:3128",
            "http_proxy.https_url": f"http://{PREFIX}.2:3129",
            "http_proxy.username": "example",
            "http_proxy.password": "example",
            "http_proxy.no_proxy": MIRROR_HOSTS,
            "trusted_cas": CA_CERTIFICATE,
            "runtimes": {"second": {"path": "/usr/sbin/runc"}},
        }
    ),
    "runtime-options": Feature(
        {
            "runtimes": {
                "second": {
                    "path": "/usr/sbin/runc",
                    "annotations": ["example.com/*"],
                    "overhead": {"cpu": "10m"},
                    "node_selector": {"kubernetes.io/os": "linux"},
                }
            }
        }
    ),
    "addons": Feature({"addons": [{"name": "example", "manifests": ["addon.yml"], "namespace": "example"}]}),
    "control-plane": Feature(
        {
            "api.extra_sans": ["api.example"],
            "node_port_range": "30000-31000",
            "component_flags": {
                "kube-apiserver": {"max-requests-inflight": "500"},
                "kube-controller-manager": {"terminated-pod-gc-threshold": "100"},
            },
            "scheduler.config": {"percentageOfNodesToScore": 50},
            "scheduler.plugins": ["scheduler-plugin"],
            "feature_gates": {"GenericWorkload": True},
            "log_verbosity": 3,
            "node_storage.default": False,
            "node_storage.classes": ["local-path"],
            "node_storage.overcommit": True,
            "pki.leaf_lifetime": "200d",
            "pki.renew_before": "20d",
            "upgrade.batch": 2,
            "upgrade.drain": "never",
        }
    ),
    "node": Feature(
        worker={
            "kubeforge_node_labels": {"example.com/rack": "a", "node-role.kubernetes.io/batch": ""},
            "kubeforge_node_taints": ["example.com/dedicated=batch:PreferNoSchedule"],
        },
        kubelet={
            "max_pods": 50,
            "pod_pids_limit": 2000,
            "system_reserved": {"memory": "100Mi"},
            "kube_reserved": {"memory": "100Mi"},
            "eviction_hard": {"memory.available": "50Mi"},
            "eviction_soft": {"memory.available": "60Mi"},
            "eviction_soft_grace_period": {"memory.available": "1m"},
            "image_gc_high_threshold_percent": 100,
            "image_gc_low_threshold_percent": 90,
            "container_log_max_size": "5Mi",
            "container_log_max_files": 3,
            "shutdown_grace_period": "20s",
            "shutdown_grace_period_critical_pods": "5s",
            "allowed_unsafe_sysctls": ["net.core.somaxconn"],
            "cpu_manager_policy": "static",
            "cpu_manager_policy_options": {"distribute-cpus-across-numa": "true"},
            "reserved_system_cpus": "0",
            "memory_manager_policy": "Static",
            "topology_manager_policy": "best-effort",
            "topology_manager_policy_options": {"prefer-closest-numa-nodes": "true"},
            "topology_manager_scope": "pod",
            "config": {"syncFrequency": "30s"},
            "flags": {"v": "3"},
        },
    ),
}
#: Features that cannot be on together.
CONFLICTS = (
    {"restricted", "not-hardened"},
    {"default-deny-firewall", "unmanaged-firewall"},
    {"flannel", "bgp"},
)
#: Features that can be on only with another one.
REQUIREMENTS = {"gateway-options": "gateway"}
#: The settings without an example, each as a name or as a prefix that ends with a dot, and the reason.
EXEMPT = {
    "provider": "The walks use existing machines, so that they can check what `down` leaves.",
    "local.": "They describe machines, which tests/e2e/test_watch.py and test_membership.py add and remove.",
    "libvirt.": "They describe virtual machines; see `make test-vm`.",
    "cloud.": "tests/convergence/cloud covers them.",
    "images.csi.": "tests/convergence/cloud covers them.",
    "upgrade.skip_checks": "It leaves nothing in the cluster, and would hide what the walks look for.",
    "allow_untested_os": "It only decides whether preflight accepts a machine.",
    "watch.": "Only `kubeforge watch` reads them, so they leave nothing in the cluster.",
    "kubernetes_version": "It has only one valid value.",
    "software.": "They need release archives, and etcd cannot go back; see tests/e2e/test_software.py.",
    "upstream.": "They need upstream's binaries; `make test-upstream` switches to them and back.",
    "extra_service_cidrs": "A removed range stays while Services have addresses in it; see tests/migration.",
    "api.host": "tests/migration changes the API's address.",
    "node_cidr_mask_size": "It reaches existing nodes only in a migration; see tests/migration.",
    "cgroup_driver": "Running pods stay in their cgroups, so it cannot be changed with a workload.",
    "container_runtime.endpoint": "Running pods cannot move to another runtime.",
    "container_runtime.detect_nvidia": "It needs NVIDIA's runtime; see tests/e2e/distributions.",
    "network.encryption": "The kernel needs WireGuard or ESP; see `make test-emulated`.",
    "network.vxlan_checksum_offload": "flannel, which the walks combine with VXLAN, has no such setting.",
    "kube_proxy": "Without a replacement, the workload's Service stops working.",
    "dns.provider": "It needs CoreDNS; tests/e2e/test_migrated_settings.py switches to it and back.",
    "metal_load_balancer.node_addresses": "It excludes pools; tests/e2e/test_single_machine.py has it.",
    "deny_external_ips": "It excludes its exceptions; tests/e2e/test_tenant_settings.py has it.",
    "gateway.exclusive_hosts": "It excludes its exceptions; tests/e2e/test_tenant_settings.py has it.",
    "gateway.restrict_auth_urls": "It excludes its exceptions; tests/e2e/test_tenant_settings.py has it.",
    "gateway.external_names": "It excludes gateway.external_name_hosts, and is an annotation like that.",
    "gateway.http_port": "The workload's Ingress is reached on the standard ports.",
    "gateway.https_port": "The workload's Ingress is reached on the standard ports.",
    "dns.image": "It applies only to CoreDNS.",
    "dns.replicas": "It applies only to CoreDNS.",
    "dns.address": "Running pods keep their name server, so it cannot be changed with a workload.",
    "node_storage.enabled": "The workload has a volume. The short walk checks the refusal and the removal.",
    "node_storage.path": "The workload has a volume. The short walk checks the refusal.",
    "backup.target": "Backups stay in every directory that has been the target.",
    "backup.s3.": "`up` needs a passphrase and a server for it; tests/e2e/test_backup.py has both.",
    "backup.volumes": "It needs a passphrase and a mirror; `make test-volumes` turns it on and off.",
    "backup.volume_proof_days": "It needs backup.volumes.",
    "notifications.": "It needs a receiver, which tests/component/cluster_backup has.",
    "volume_tools": "Its packages stay on purpose, because mounted volumes may need them.",
    "pki.algorithm": "It applies only to new keys, and existing ones stay on purpose.",
    "pki.ca_lifetime": "It applies only to new CAs, and existing ones stay on purpose.",
    "images.pause": "It replaces a built-in image with one from a registry, which the machines cannot reach.",
    "images.test": "It replaces a built-in image with one from a registry, which the machines cannot reach.",
    "logs.username": "It excludes `logs.token`, and changes the same file.",
    "logs.password": "It excludes `logs.token`, and changes the same file.",
    "logs.ca": "It needs a backend with TLS, and changes the same file as `logs.url`.",
    "logs.index": "It does not apply to Loki, and changes the same file as `logs.url`.",
    "kubelet.reserved_memory": "It has to match the machine's NUMA nodes.",
}
