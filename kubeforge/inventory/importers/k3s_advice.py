"""What to do about the options and variables of k3s and RKE2 that have no setting; pure."""

from kubeforge.inventory.importers.result import VERSION_ADVICE

_NAMES_BY_ADVICE = {
    VERSION_ADVICE: (
        "k3s_version",
        "k3s_release_version",
        "rke2_version",
        "rke2_install_version",
        "rke2_channel",
    ),
    "`up` creates a token when a machine joins": (
        *("token", "token-file", "agent-token", "agent-token-file"),
        *("k3s_token", "k3s_control_token", "rke2_token", "rke2_agent_token"),
    ),
    "set kubeforge_address to each machine's address on that interface": (
        "flannel_iface",
        "flannel-iface",
        "calico_iface",
        "cilium_iface",
    ),
    "join the machines to the VPN yourself, and set kubeforge_address to their addresses in it": (
        "vpn-auth",
        "vpn-auth-file",
    ),
    "nodes use the control plane's address, or api.host": ("master_ip", "server"),
    "nodes use only kubeforge_address; add a public address of the API to api.extra_sans": (
        "node-external-ip",
        "flannel-external-ip",
        "advertise-address",
    ),
    "list them under addons": (
        *("extra_manifests", "k3s_extra_manifests", "k3s_additional_manifests", "rke2_custom_manifests"),
        *("k3s_server_manifests_urls", "k3s_server_manifests_templates"),
    ),
    "list image archives under images.archives": ("airgap_dir",),
    "see docs/air-gap.md": ("k3s_airgap", "rke2_airgap_mode"),
    "the datastore is etcd, or SQLite on a single control-plane machine": ("datastore-endpoint",),
    "`kubeforge kubeconfig` writes a kubeconfig on the admin host": (
        "write-kubeconfig",
        "write-kubeconfig-mode",
        "write-kubeconfig-group",
    ),
    "the built-in network always enforces NetworkPolicies": ("disable-network-policy",),
    "nodes do not share images; use a mirror under registries, or `kubeforge images push`": (
        "embedded-registry",
    ),
    "set mirrors under registries": ("system-default-registry",),
    "copy that file next to config.yaml, and convert again": ("private-registry",),
    "copy that file into the variable registries_config_yaml and convert again, or set registries": (
        *("rke2_registry_config_file_path", "registry_config_file_path", "rke2_custom_registry_path"),
    ),
    "KubeForge installs containerd; for another runtime, set container_runtime.endpoint": ("docker",),
    "the directories are fixed, except node_storage.path": ("data-dir",),
    "set monitoring.enabled": ("etcd-expose-metrics", "supervisor-metrics"),
    "backups are on by default; set `backup.schedule: off` to turn them off": ("etcd-disable-snapshots",),
    "set backup.target to s3://BUCKET": ("etcd-s3", "etcd-s3-config-secret"),
    "put the certificate under backup.s3.ca": ("etcd-s3-endpoint-ca", "etcd-s3-skip-ssl-verify"),
    "set the keys under backup.s3, encrypted with ansible-vault": (
        "etcd-s3-access-key",
        "etcd-s3-secret-key",
    ),
    "a control-plane machine runs all components; list dedicated etcd machines in the group etcd": (
        *("disable-etcd", "disable-apiserver", "disable-controller-manager", "disable-scheduler"),
        "disable-agent",
    ),
    "set kubeforge_address to choose the machine's address": ("bind-address",),
    "name the file in a flag under component_flags.kube-apiserver, or see the setting hardening": (
        "audit-policy-file",
        "pod-security-admission-config-file",
    ),
    "set log_verbosity": ("debug",),
    "this is an option of RKE2; use --from rke2 for its files": ("cni", "profile"),
}
ADVICE = {name: advice for advice, names in _NAMES_BY_ADVICE.items() for name in names}
FOR_RKE2 = ADVICE | dict.fromkeys(("cni", "profile"), "only the servers' value is imported")
