"""Recognizes the variables that an inventory has only because it is a copy of kubespray's sample; pure.

Defaults that a user would miss, such as the network plugin and the node-local DNS cache, are not listed here.

Source: kubespray's inventory/sample/group_vars, from 2022 to 2026.
"""

from collections.abc import Mapping
from typing import Any

from kubeforge.inventory.importers.tracking import as_text

_DISABLED_IN_SAMPLE = """
    allow_unsupported_distribution_setup argocd_enabled auto_renew_certificates cephfs_provisioner_enabled
    cilium_l2announcements deploy_netchecker dynamic_kubelet_configuration
    enable_coredns_k8s_endpoint_pod_names enable_coredns_k8s_external enable_nodelocaldns_secondary
    etcd_kubeadm_enabled gateway_api_enabled ingress_alb_enabled krew_enabled kube_network_plugin_multus
    kube_proxy_strict_arp kube_webhook_token_auth kube_webhook_token_auth_url_skip_tls_verify
    local_path_provisioner_enabled local_volume_provisioner_enabled no_proxy_exclude_workers
    node_feature_discovery_enabled nodelocaldns_bind_metrics_host_ip ntp_enabled ntp_manage_config
    persistent_volumes_enabled podsecuritypolicy_enabled rbd_provisioner_enabled registry_enabled
    remove_anonymous_access unsafe_show_logs volume_cross_zone_attachment
"""
_VALUES = {
    **dict.fromkeys(_DISABLED_IN_SAMPLE.split(), "false"),
    "bin_dir": "/usr/local/bin",
    "calico_cni_name": "k8s-pod-network",
    "calico_pool_blocksize": "26",
    "dns_mode": "coredns",
    "etcd_deployment_type": "host",
    "k8s_image_pull_policy": "IfNotPresent",
    "kube_api_anonymous_auth": "true",
    "kube_apiserver_insecure_port": "0",
    "kube_apiserver_port": "6443",
    "kube_cert_group": "kube-cert",
    "kube_config_dir": "/etc/kubernetes",
    "kube_network_node_prefix_ipv6": "120",
    "kube_owner": "kube",
    "kube_pods_subnet_ipv6": "fd85:ee78:d8a6:8607::1:0000/112",
    "kube_service_addresses_ipv6": "fd85:ee78:d8a6:8607::1000/116",
    "loadbalancer_apiserver_healthcheck_port": "8081",
    "loadbalancer_apiserver_port": "6443",
    "local_release_dir": "/tmp/releases",
    "metallb_namespace": "metallb-system",
    "metallb_speaker_enabled": "true",
    "ndots": "2",
    "nodelocaldns_health_port": "9254",
    "nodelocaldns_ip": "169.254.25.10",
    "nodelocaldns_second_health_port": "9256",
    "nodelocaldns_secondary_skew_seconds": "5",
    "resolvconf_mode": "host_resolvconf",
    "retry_stagger": "5",
}
#: The sample derives each of these from the variable that is named here.
_DERIVED = {
    "credentials_dir": "inventory_dir",
    "default_kubelet_config_dir": "kube_config_dir",
    "dynamic_kubelet_configuration_dir": "kubelet_config_dir",
    "kube_apiserver_ip": "kube_service_",
    "kube_cert_dir": "kube_config_dir",
    "kube_manifest_dir": "kube_config_dir",
    "kube_proxy_nodeport_addresses": "kube_proxy_nodeport_addresses_cidr",
    "kube_script_dir": "bin_dir",
    "kube_token_dir": "kube_config_dir",
    "kubeadm_certificate_key": "credentials_dir",
    "kubeadm_patches_dir": "kube_config_dir",
    "metallb_speaker_enabled": "metallb_enabled",
    "skydns_server": "kube_service_",
    "skydns_server_secondary": "kube_service_",
}
#: Prefixes of the variables of optional features, and the variable and values that leave each one unused.
_FEATURES = {
    "coredns_k8s_external_": ("enable_coredns_k8s_external", ("false",)),
    "docker_": ("container_manager", ("containerd", "crio")),
    "enable_nat_default_gateway": ("kube_network_plugin", ("calico", "cilium", "flannel", "cni")),
    "krew_": ("krew_enabled", ("false",)),
    "kube_ovn_": ("kube_network_plugin", ("calico", "cilium", "flannel", "cni")),
    "macvlan_": ("kube_network_plugin", ("calico", "cilium", "flannel", "cni")),
    "ntp_servers": ("ntp_manage_config", ("false",)),
}


def is_sample_default(name: str, variables: Mapping[str, Any]) -> bool:
    """Return whether a variable has the sample's value, or belongs to a feature that is not used."""
    value = variables.get(name)
    text = as_text(value)
    if text == _VALUES.get(name) or (name in _DERIVED and text.startswith("{") and _DERIVED[name] in text):
        return True
    if name == "kubeadm_patches":
        return isinstance(value, Mapping) and value.get("enabled") is False
    return any(
        name.startswith(prefix) and as_text(variables.get(feature_switch)) in unused_value
        for prefix, (feature_switch, unused_value) in _FEATURES.items()
    )
