"""The clusters that the roles are rendered for. Each has as many settings as can be told apart."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from control_plane.controller_manager.companion.__main__ import CONTROLLERS as COMPANION_CONTROLLERS
from kubeforge.config import api_endpoint, cloud, cloud_layout
from kubeforge.inventory import clouds, load, model
from kubeforge.software.base_tree import locations
from kubeforge.state import identity, revocations
from kubeforge.state import local as states
from kubeforge.state.identity import Cluster as IdentityCluster
from tests.convergence import examples, inventories, workload
from tests.convergence.cloud import examples as cloud_examples

CA = workload.create_ca().pair.certificate.decode()
GIB = 2**30
DEBIAN_12 = {
    "system": "debian",
    "release": "12",
    "architecture": "x86_64",
    "memory": 4 * GIB,
    "container": False,
    "sys_resource": True,
    "hugetlb": True,
    "inotify_limits": {"fs.inotify.max_user_instances": 128, "fs.inotify.max_user_watches": 500000},
    "network_manager": False,
    "resolver": "/etc/resolv.conf",
    "moved_directories": [],
}
NVIDIA = "/usr/bin/nvidia-container-runtime"
UBUNTU = {"system": "ubuntu", "resolver": "/run/systemd/resolve/resolv.conf"}
#: The services that take `component_flags`. In the cluster `ha`, each has its position here as `--v`.
SERVICES = (
    *("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy", "kube-network"),
    *("cluster-dns", "metrics-server", "cloud-controller-manager", "node-storage", "gateway"),
    *("metrics-relay", "log-shipper"),
)


@dataclass(frozen=True)
class Cluster:
    """An inventory, the machines to render, and what those and the state are like."""

    inventory: dict[str, Any]
    rendered: tuple[str, ...] = ("cp1",)
    facts: dict[str, Any] = field(default_factory=dict)
    containerd: str = "1.6.20~ds1-1"
    own_containerd: str = ""
    is_fresh: bool = True
    joins_etcd: bool = False
    passphrase: str = ""
    extra_variables: dict[str, Any] = field(default_factory=dict)
    identity: IdentityCluster | None = None
    migration: model.Migration | None = None
    prepare_state: Callable[[states.ClusterState], None] = lambda state: None


def _inventory(settings, prefix="192.0.2.", **groups):
    """Machines get addresses from 11 on. A group is a string of names, or has each machine's variables."""
    nested, children, addresses = {"name": "example"}, {}, {}
    for name, value in settings.items():
        inventories._merge(nested, name, value)
    for group, hosts in ({"control_plane": "cp1"} | groups).items():
        children[group] = {"hosts": {}}
        for name, variables in (
            {name: {} for name in hosts.split()} if isinstance(hosts, str) else hosts
        ).items():
            address = addresses.setdefault(name, f"{prefix}{11 + len(addresses)}")
            children[group]["hosts"][name] = {"ansible_host": address, **variables}
    return {"all": {"vars": {"kubeforge": nested}, "children": children}}


def _examples(features, **settings):
    placeholders = {examples.CA_CERTIFICATE: CA, examples.MIRROR_HOSTS: ["mirror.example"]}
    inventory = inventories.build(features, placeholders, **settings)
    del inventory["all"]["vars"]["kubelet"]
    if "dual-stack" in features:
        worker = inventory["all"]["children"]["workers"]["hosts"]["w1"]
        worker["kubeforge_address"] = f"{examples.WORKER},2001:db8::12"
    return inventory


def _with_s3_backups(inventory):
    s3 = {"endpoint": "https://10.94.0.2:19000", "region": "eu-west-1", "path_style": True, "ca": CA}
    s3 |= {"access_key": "example", "secret_key": "example"}
    inventory["all"]["vars"]["kubeforge"]["backup"] |= {"target": "s3://walk/backups", "s3": s3}
    inventory["all"]["vars"]["kubeforge"]["notifications"] = {"webhook_url": "https://hooks.example/T0/x"}
    return inventory


def _revoke_worker(state):
    revocations.add(state, {"w1": revocations.Revocation(1700000000, is_removed=False)})


def _verify_kubelets(state):
    states.write_atomic(state.verify_kubelets_marker, "")


def _bundle_packages(state):
    location = locations.Location(directory="/opt/kubeforge/base/tree", has_apt=False, launchers="/opt/bin")
    locations.write(state, {"cp1": location})


def _begin_adoption(state):
    states.write_atomic(state.adoption_file, "{}")
    states.write_atomic(state.pki_dir / states.ADOPTED_DIRECTORY / "audit.yaml", "kind: Policy\n")


def _create_cloud_machines(state):
    settings = load.load(state.root.parents[1] / "inventory.yml").settings
    zones = cloud_layout.effective_zones(settings.provider, settings.cloud)
    machines = [
        msgspec.to_builtins(planned)
        | {"address": f"10.80.0.{11 + number}", "zone": zones[planned.zone]}
        | {"provider_id": f"{settings.provider}:///{planned.name}"}
        for number, planned in enumerate(cloud_layout.plan_machines(settings.provider, settings.cloud))
    ]
    outputs = {"machines": machines, "api_host": "api.example", "ssh_user": "admin"}
    clouds.write_outputs(state, msgspec.convert(outputs, cloud.CloudOutputs))


def _cloud(provider, *features, rendered=("cp1",), **groups):
    settings = {"name": "example", "provider": provider, **cloud_examples.VALUES[provider].account}
    for name in features:
        settings |= cloud_examples.features(provider)[name].levels["on"]
    settings |= {
        "cloud.control_plane.count": 1,
        "cloud.pools.count": 1,
        "cloud.pools.kubelet": {"max_pods": 30},
    }
    if groups:
        settings |= {"cloud.access.nodes_from": ["192.0.2.0/24"], "network.mode": "vxlan"}
    inventory = cloud_examples.inventory(settings)
    inventory["all"]["children"] = groups
    return Cluster(inventory, rendered, prepare_state=_create_cloud_machines)


_HA = {
    "deny_external_ips": False,
    "gateway.exclusive_hosts": False,
    "gateway.restrict_auth_urls": False,
    "gateway.external_names": True,
    "api.vip": "192.0.2.9",
    "feature_gates": {"GenericWorkload": False},
    "scheduler.config": {"profiles": [{"schedulerName": "default-scheduler"}, {"schedulerName": "batch"}]},
    "proxy_mode": "ipvs",
    "network.encryption": "wireguard",
    "network.vxlan_checksum_offload": False,
    "network.mode": "vxlan",
    "node_cidr_mask_size": 25,
    "extra_service_cidrs": ["10.200.0.0/24"],
    "dns.address": "169.254.20.10",
    "node_storage.path": "/srv/volumes",
    "volume_tools": ["nfs"],
    "images.pause": "registry.example/pause:3",
    "gateway": {"enabled": True, "http_port": 8080, "https_port": 8444},
    "metal_load_balancer.addresses": ["192.0.2.100-192.0.2.110"],
    "monitoring.enabled": True,
    "backup.schedule": "0 3 * * *",
    "logs": {"store": "opensearch", "url": "https://logs.example", "index": "pods", "ca": CA},
    "logs.username": "shipper",
    "logs.password": "secret",
    "http_proxy.url": "http://proxy.example:3128",
    "trusted_cas": CA,
    "registries": {
        "*": {"insecure": True},
        "quay.io": {"mirrors": ["https://mirror.example/v2/quay"], "ca": CA},
    },
    "runtimes": {
        "crun": {},
        "wasmtime": {},
        "gvisor": {"path": "/opt/containerd-shim-runsc-v1", "config": "/etc/runsc.toml"},
    },
    "component_flags": {name: {"v": str(10 + position)} for position, name in enumerate(SERVICES)},
    "container_runtime.detect_nvidia": True,
    "component_flags.etcd": {"snapshot-count": "5000"},
    "component_flags.kube-apiserver": {"audit-log-maxage": "90", "oidc-username-prefix": '{{ a }} "b" 5% $c'},
}
_RESERVED_CPU = {"kubelet": {"kube_reserved": {"cpu": "1"}}}
_HA_WORKER = {
    "kubeforge_node_labels": {"b": "2", "a": "1"},
    "kubeforge_node_taints": ["a=1:NoSchedule", "b:NoExecute"],
    "kubelet": {"flags": {"v": "7"}, "config": {"staticPodURLHeader": {"Authorization": ["example"]}}},
}
_UPSTREAM = {
    "log_verbosity": 4,
    "volume_tools": ["nfs"],
    "network.encryption": "wireguard",
    "software.source": "upstream",
    "software.versions": {"etcd": "3.7.0", "containerd": "2.1.4", "runc": "1.3.1", "cni_plugins": "1.8.0"},
    "software.versions.restic": "0.18.0",
    "backup": {"schedule": "6h", "volumes": True, "keep": 4, "volume_proof_days": 3},
    "upstream": {"version": "1.37.0", "components": ["all"], "machines": {"w1": ["kubelet"]}},
    "api.host": "api.example",
    "monitoring.enabled": True,
    "gateway.enabled": True,
    "component_flags.kube-controller-manager": {
        "controllers": ",-".join(("*", "ttl", *COMPANION_CONTROLLERS)),
        "concurrent-job-syncs": "9",
    },
    "component_flags.kube-apiserver": {
        "service-account-issuer": "https://new.example,https://old.example",
        "enable-admission-plugins": "AlwaysPullImages",
    },
}
_BUNDLED = {
    "software": {"source": "upstream", "system_packages": "bundled"},
    "api.vip": "192.0.2.9",
    "gateway.enabled": True,
    "metal_load_balancer.addresses": ["192.0.2.100-192.0.2.110"],
    "network.encryption": "wireguard",
    "proxy_mode": "ipvs",
    "volume_tools": ["nfs", "iscsi", "lvm", "cryptsetup"],
    "runtimes": {"crun": {}},
}
_IPV6 = {
    "component_flags.kube-apiserver": {"audit-log-path": "-"},
    "component_flags.kube-controller-manager": {"controllers": "*"},
    "pod_cidr": "fd00:10:244::/56",
    "service_cidr": "fd00:10:96::/112",
    "api.vip": "2001:db8::9",
    "network.encryption": "ipsec",
    "container_runtime.endpoint": "unix:///run/containerd/containerd.sock",
    "cgroup_driver": "cgroupfs",
    "allow_untested_os": True,
    "monitoring.enabled": True,
}
_SINGLE = {
    "datastore": "sqlite",
    "backup.schedule": "6h",
    "metal_load_balancer.node_addresses": True,
    "gateway.enabled": True,
    "logs": {"store": "syslog", "url": "tcp://logs.example:514"},
}
_EXTERNAL = {
    "network.plugin": "cilium",
    "network.mode": "vxlan",
    "kube_proxy": False,
    "dns": {"provider": "coredns", "image": "registry.example/coredns:1", "replicas": 3},
    "hardening": "baseline",
    "node_storage.enabled": False,
    "container_runtime.endpoint": "unix:///run/crio/crio.sock",
    "images.test": "registry.example/test:1",
    "images.pause": "registry.example/pause:3",
}
_ADOPTED = {
    "hardening": "standard",
    "dns.provider": "external",
    "component_flags.kube-controller-manager": {
        "controllers": "*,legacy-serviceaccount-token-cleaner-controller"
    },
    "component_flags.etcd": {"pre-vote": "false", "initial-cluster-state": "new"},
    "component_flags.kube-apiserver": {
        "audit-policy-file": "/etc/kubernetes/pki/adopted/audit.yaml",
        "audit-webhook-config-file": "/etc/kubernetes/pki/adopted/audit.yaml",
        "enable-admission-plugins": "DenyServiceExternalIPs,NodeRestriction",
        "authorization-config": "/etc/kubernetes/pki/adopted/audit.yaml",
    },
}
_REMOVABLE_ROLES = (
    *("cluster_dns", "metrics_server", "cloud_controller_manager", "node_storage", "gateway"),
    *("metrics_relay", "log_shipper"),
)
_CUSTOM = {
    "component_flags.kube-apiserver": {
        "audit-policy-file": "/srv/policy.yaml",
        "oidc-groups-prefix": "a\\b\nc",
    },
    "component_flags.kubelet": {"cert-dir": "/srv/100% certificates", "kube-reserved": "cpu=100m"},
}
_CUSTOM_ROLE_VARIABLES = {
    "kube_apiserver_secure_port": 443,
    "base_firewall_sources": ["198.51.100.0/24"],
    "base_firewall_port": 8443,
    "base_firewall_gateway_ports": [8080],
    "kubeforge_leaving_features": ["logs"],
}
_STATIC_MEMORY = {"memory_manager_policy": "Static", "reserved_memory": {"1": {"memory": "100Mi"}}}
_FIRST_RELEASE = identity.Cluster(
    id="first", name="example", created="2026-01-01T00:00:00Z", operator="admin"
)
CLUSTERS = {
    "default": Cluster(_inventory({}, workers="w1"), ("cp1", "w1"), {"nvidia_runtime": NVIDIA}),
    "examples": Cluster(
        _with_s3_backups(_examples(inventories.most_features() | {"dual-stack"})),
        ("cp1", "w1"),
        UBUNTU | {"release": "24.04", "memory": 16 * GIB, "network_manager": True},
        containerd="1.7.28-0ubuntu1",
        passphrase="example",
        prepare_state=_revoke_worker,
    ),
    "conflicting": Cluster(
        _examples({"sqlite", "flannel", "metal-load-balancer", "not-hardened", "unmanaged-firewall"}),
        ("cp1", "w1"),
        UBUNTU | {"release": "22.04", "memory": GIB, "hugetlb": False},
    ),
    "ha": Cluster(
        _inventory(
            _HA, control_plane={"cp1": {}, "cp2": _RESERVED_CPU, "cp3": {}}, workers={"w1": _HA_WORKER}
        ),
        ("cp2", "w1"),
        {"release": "13", "memory": 64 * GIB, "nvidia_runtime": NVIDIA},
        containerd="1:2.0.5-1",
        prepare_state=_verify_kubelets,
    ),
    "upstream": Cluster(
        _inventory(_UPSTREAM, workers="w1", etcd="e1", load_balancer="lb1"),
        ("cp1", "w1", "e1", "lb1"),
        UBUNTU | {"release": "26.04", "architecture": "aarch64", "needs_runc_profile": True},
        passphrase="example",
    ),
    "docker": Cluster(_inventory({"software.source": "upstream"}), own_containerd="2.4.2"),
    "bundled": Cluster(
        _inventory(_BUNDLED, control_plane="cp1 cp2 cp3"),
        facts={"system": "rocky", "release": "9.6"},
        prepare_state=_bundle_packages,
    ),
    "ipv6": Cluster(
        _inventory(_IPV6, "2001:db8::", control_plane="cp1 cp2 cp3"),
        facts={"system": "fedora", "release": "44"},
    ),
    "unsupported": Cluster(_inventory({"datastore": "sqlite"}), rendered=(), facts={"release": "11"}),
    "single": Cluster(
        _inventory(_SINGLE),
        facts={"moved_directories": ["gateway", "log-shipper"], "network_manager": True},
        is_fresh=False,
        identity=_FIRST_RELEASE,
    ),
    "external": Cluster(_inventory(_EXTERNAL, control_plane={"cp1": {"kubelet": _STATIC_MEMORY}})),
    "adopted": Cluster(
        _inventory(_ADOPTED, control_plane={"cp1": {"kubelet": {"system_reserved": {"memory": "2Gi"}}}}),
        prepare_state=_begin_adoption,
    ),
    "local": Cluster(
        _inventory({"provider": "local"}, "10.77.0."), facts={"container": True, "sys_resource": False}
    ),
    "moving-pods": Cluster(
        _inventory(
            {
                "cgroup_driver": "cgroupfs",
                "runtimes": {"crun": {}, "wasmedge": {"node_selector": {"wasm": "yes"}}},
            }
        ),
        facts={"nvidia_runtime": NVIDIA},
        migration=model.Migration(
            kind="pod_cidr", phase="add", step="add_pod_cidr", other={"pod_cidr": "172.20.0.0/16"}
        ),
    ),
    "moving-api": Cluster(
        _inventory({"api.vip": "192.0.2.9"}, control_plane="cp1 cp2 cp3"),
        migration=model.Migration(
            kind=api_endpoint.MIGRATION,
            phase="add",
            step="add",
            other=api_endpoint.to_values("https://192.0.2.8:7443", "192.0.2.8", ""),
        ),
    ),
    "aws": _cloud(
        "aws",
        *("registries", "pool labels", "network", "csi"),
        rendered=("cp1", "work-1", "w1"),
        workers={"hosts": {"w1": {"ansible_host": "192.0.2.12"}}},
    ),
    "gcp": _cloud("gcp"),
    "azure": _cloud("azure"),
    "custom": Cluster(
        _inventory(_CUSTOM), rendered=(), joins_etcd=True, extra_variables=_CUSTOM_ROLE_VARIABLES
    ),
    # Users of the collection remove a service with its role, which `kubeforge` never does.
    "removed": Cluster(
        _inventory(_SINGLE | {"monitoring.enabled": True}),
        rendered=(),
        extra_variables={f"{role}_state": "absent" for role in _REMOVABLE_ROLES}
        | {"cluster_backup_calendar": [], "kubeforge_rollout": {"step": "apply", "held": "/"}},
    ),
}
#: The machines that the general checks apply to.
MACHINES = [f"{name}/{host}" for name, cluster in CLUSTERS.items() for host in cluster.rendered]
