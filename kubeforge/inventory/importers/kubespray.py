"""Imports kubespray's variables as settings; pure.

Source: kubespray's inventory/sample, docs/ansible/vars.md and roles/kubespray_defaults.
"""

import re
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlsplit

from kubeforge.config import metal, schema
from kubeforge.inventory.importers import corefile, flags, kubespray_defaults, proxy
from kubeforge.inventory.importers.result import PROXY_MODES, VERSION_ADVICE, Imported, set_nested_value
from kubeforge.inventory.importers.tracking import TrackedValue

_SCALARS = {
    "dns_domain": "cluster_domain",
    "cluster_name": "cluster_domain",
    "kube_network_node_prefix": "node_cidr_mask_size",
    "kube_apiserver_node_port_range": "node_port_range",
    "kube_log_level": "log_verbosity",
    "metrics_server_enabled": "metrics_server",
    "calico_mtu": "network.mtu",
}
#: The setting, the variable, and kubespray's default for IPv6.
_NETWORKS = (
    ("pod_cidr", "kube_pods_subnet", "fd85:ee78:d8a6:8607::1:0/112"),
    ("service_cidr", "kube_service_addresses", "fd85:ee78:d8a6:8607::1000/116"),
)
#: The variable, the component, its flag, and the flag's default.
_FLAGS = (
    ("kubelet_max_pods", "kubelet", "max-pods", "110"),
    ("event_ttl_duration", "kube-apiserver", "event-ttl", "1h0m0s"),
)
_EXTRA_FLAGS = {
    "kube_kubeadm_apiserver_extra_args": "kube-apiserver",
    "kube_kubeadm_controller_extra_args": "kube-controller-manager",
    "kube_kubeadm_scheduler_extra_args": "kube-scheduler",
}
_OIDC = {
    "kube_oidc_url": "oidc-issuer-url",
    "kube_oidc_client_id": "oidc-client-id",
    "kube_oidc_username_claim": "oidc-username-claim",
    "kube_oidc_username_prefix": "oidc-username-prefix",
    "kube_oidc_groups_claim": "oidc-groups-claim",
    "kube_oidc_groups_prefix": "oidc-groups-prefix",
}
_IMAGE_REPOSITORIES = {
    "kube_image_repo": "registry.k8s.io",
    "gcr_image_repo": "gcr.io",
    "github_image_repo": "ghcr.io",
    "docker_image_repo": "docker.io",
    "quay_image_repo": "quay.io",
}
#: Advice for the variables of offline sites, by a pattern of their names.
_OFFLINE_ADVICE = {
    r"files_repo|(github|dl_k8s_io|storage_googleapis|get_helm|.+_download)_url": (
        "set software.mirror, and put KubeForge's versions there; or see docs/air-gap.md"
    ),
    r"(yum|debian|ubuntu)_repo|.+_repo_(base_url|gpgkey|repokey)": (
        "machines use their own package sources; for bundled packages, set software.debian_mirror"
    ),
    r"pod_infra_image_(repo|tag)": "set images.pause",
    r"registry_host|.+_image_repo": "list it as a mirror under registries",
}
ADVICE = {
    "kube_version": VERSION_ADVICE,
    "kube_network_plugin": "KubeForge uses its built-in pod network unless you set network.plugin",
    "kube_proxy_mode": "kube-proxy uses nftables, iptables or ipvs",
    "kube_proxy_remove": "set kube_proxy: false if your CNI plugin replaces kube-proxy",
    "cilium_encryption_enabled": "pod traffic is not encrypted unless you set network.encryption",
    "calico_wireguard_enabled": "pod traffic is not encrypted unless you set network.encryption",
    "container_manager": "use containerd, or set container_runtime.endpoint for another runtime",
    "crun_enabled": "list it under runtimes",
    "gvisor_enabled": "list its shim under runtimes",
    "kata_containers_enabled": "list its shim under runtimes",
    "containerd_registry_auth": "put the credentials under registries, encrypted with ansible-vault",
    "helm_enabled": "list charts under addons",
    "ingress_nginx_enabled": "set gateway.enabled and gateway.nginx_class",
    "local_path_provisioner_enabled": "set node_storage.classes: [local-path]",
    "cert_manager_enabled": "list its chart under addons",
    "kubernetes_audit": "set audit flags under component_flags.kube-apiserver",
    "enable_nodelocaldns": "list the cache under addons, and set dns.address",
    "system_reserved": "set kubelet.system_reserved",
    "kube_reserved": "set kubelet.kube_reserved",
    "kubelet_config_extra_args": "set kubelet.config",
    "etcd_data_dir": "the path is always /var/lib/etcd; mount the disk there",
}


def import_kubespray_variables(variables: TrackedValue) -> Imported:
    """Import the variables of a control-plane machine."""
    result = Imported()
    for name, setting in _SCALARS.items():
        result.copy_scalar_setting(setting, variables[name])
    result.extend_list_setting(
        "api.extra_sans", variables["supplementary_addresses_in_ssl_keys"].read_strings()
    )
    result.copy_scalar_setting("proxy_mode", variables["kube_proxy_mode"], only=PROXY_MODES)
    if variables["kube_encrypt_secret_data"].read_boolean():
        algorithm = variables["kube_encryption_algorithm"].read_scalar(only=("aescbc", "secretbox"))
        if algorithm == "aescbc":  # Secrets are encrypted with secretbox anyway.
            set_nested_value(result.settings, "encryption_at_rest", algorithm)
    for import_section in (
        _import_networks,
        _import_component_flags,
        _import_api_address,
        _import_metallb,
        _import_registries,
        _import_dns,
    ):
        import_section(variables, result)
    if variables["http_proxy"] or variables["https_proxy"]:
        proxy.import_proxy_settings(
            result,
            *(variables[name] for name in ("http_proxy", "https_proxy", "no_proxy", "additional_no_proxy")),
        )
    # These are not evaluated, since they may refer to defaults of kubespray's roles.
    for name, entry in variables.entries().items():
        if name in ADVICE:
            entry.accept_if_one_of(False, "false", "containerd", "/var/lib/etcd")
    result.record_unread_values(variables, ADVICE)
    for name, advice in result.unsupported.items():
        matches = (text for pattern, text in _OFFLINE_ADVICE.items() if re.fullmatch(pattern, name))
        result.unsupported[name] = advice or next(matches, "")
    defaults = [
        name
        for name, advice in result.unsupported.items()
        if not advice and kubespray_defaults.is_sample_default(name, variables.value)
    ]
    for name in defaults:
        del result.unsupported[name]
    if defaults:
        result.unsupported[f"other variables ({len(defaults)})"] = (
            "they have kubespray's defaults, or belong to features that this inventory does not use"
        )
    return result


def _import_networks(variables: TrackedValue, result: Imported) -> None:
    is_dual = variables["ipv6_stack"].read_boolean() | variables["enable_dual_stack_networks"].read_boolean()
    for setting, name, default in _NETWORKS:
        cidr = variables[name].read_text()
        if is_dual:
            first_cidr = cidr or getattr(schema.ClusterSettings(), setting)
            cidr = f"{first_cidr},{variables[f'{name}_ipv6'].read_text() or default}"
        set_nested_value(result.settings, setting, cidr)
    if is_dual:
        set_nested_value(
            result.settings,
            "node_cidr_mask_size_ipv6",
            variables["kube_network_node_prefix_ipv6"].read_scalar() or 120,
        )
    # Kubespray uses tunnels unless Calico speaks BGP, so the machines may be in several subnets.
    backend = variables["calico_network_backend"].read_scalar(only=("bird", "vxlan"))
    set_nested_value(result.settings, "network.mode", "routes" if backend == "bird" else "vxlan")


def _import_component_flags(variables: TrackedValue, result: Imported) -> None:
    flag_mappings = list(_FLAGS)
    if variables["kube_oidc_auth"].read_boolean():
        flag_mappings += [(name, "kube-apiserver", flag, "") for name, flag in _OIDC.items()]
    for name, component, flag, default in flag_mappings:
        if (value := variables[name].read_text()) not in ("", default):
            flags.import_arguments(result, component, [flags.Argument(flag, value, variables[name])])
    for name, component in _EXTRA_FLAGS.items():
        flags.import_arguments(result, component, flags.read(variables[name]))


def _import_api_address(variables: TrackedValue, result: Imported) -> None:
    """Import the API's address. Kubespray's sample also names kube-vip's address as the load balancer."""
    load_balancer = variables["loadbalancer_apiserver"]
    address = load_balancer["address"].read_text()
    if variables["kube_vip_enabled"].read_boolean() and address in ("", variables["kube_vip_address"].value):
        result.copy_scalar_setting("api.vip", variables["kube_vip_address"])
        result.copy_scalar_setting("api.vip_interface", variables["kube_vip_interface"])
        for name in ("kube_vip_controlplane_enabled", "kube_vip_arp_enabled"):
            variables[name].accept_if_one_of(True, "true")
    if address:
        host = variables["apiserver_loadbalancer_domain_name"].read_text()
        set_nested_value(result.settings, "api.host", host or (None if result.get("api.vip") else address))
        result.copy_scalar_setting("api.port", load_balancer["port"])
        if host not in ("", address) and not result.get("api.vip"):
            load_balancer["address"].reject(
                f"KubeForge does not edit /etc/hosts, so {host} must resolve in DNS"
            )


def _import_metallb(variables: TrackedValue, result: Imported) -> None:
    if not variables["metallb_enabled"].read_boolean():
        return
    config = variables["metallb_config"]
    if not config:
        _import_flat_metallb_variables(variables, result)
        return
    _import_pools(
        {name: _pool_fields(source) for name, source in config["address_pools"].entries().items()}, result
    )
    names = list(config["address_pools"].entries())
    if config["layer2"]:
        for layer2_pool in config["layer2"].items():
            layer2_pool.accept_if_one_of(*names)
        config["layer3"].reject("all pools are announced on layer 2; set network.bgp to use BGP instead")
        return
    _import_peers(
        config["layer3.metallb_peers"].entries().values(), config["layer3.defaults.peer_port"], names, result
    )


def _import_flat_metallb_variables(variables: TrackedValue, result: Imported) -> None:
    """Import the variables that kubespray had before `metallb_config`."""
    pools = {}
    if variables["metallb_ip_range"]:
        pools[variables["metallb_pool_name"].read_text() or metal.POOL] = _pool_fields(variables, "metallb_")
    protocol = variables["metallb_protocol"].read_scalar(only=("layer2", "bgp")) or "layer2"
    for name, source in variables["metallb_additional_address_pools"].entries().items():
        pools[name] = _pool_fields(source)
        if source["protocol"].read_text() not in ("", protocol):
            source["protocol"].reject(f"all pools are announced in the same way, with {protocol}")
    _import_pools(pools, result)
    if protocol == "bgp":
        _import_peers(variables["metallb_peers"].items(), TrackedValue(None), list(pools), result)


def _pool_fields(source: TrackedValue, prefix: str = "") -> dict[str, Any]:
    pool: dict[str, Any] = {"addresses": source[f"{prefix}ip_range"].read_comma_separated()}
    if source[f"{prefix}avoid_buggy_ips"].read_boolean():
        pool["avoid_buggy_addresses"] = True
    return pool | {"auto_assign": source[f"{prefix}auto_assign"].read_boolean(default=True)}


def _import_pools(pools: dict[str, dict[str, Any]], result: Imported) -> None:
    named_pools = []
    for name, pool in pools.items():
        if name == metal.POOL and pool["auto_assign"]:
            del pool["auto_assign"]
            set_nested_value(result.settings, "metal_load_balancer", pool)
        else:
            # Kubespray's examples have underscores, which are not valid in the names of pools.
            valid_name = name.replace("_", "-").lower()
            if valid_name != name:
                result.unsupported[f"the name of the address pool {name}"] = (
                    f"Services select it as {valid_name}"
                )
            named_pools.append({"name": valid_name, **pool})
    set_nested_value(result.settings, "metal_load_balancer.pools", named_pools)


def _import_peers(
    sources: Iterable[TrackedValue], default_port: TrackedValue, names: list[str], result: Imported
) -> None:
    peers = []
    for source in sources:
        peer = {"address": source["peer_address"].read_text(), "asn": source["peer_asn"].read_scalar()}
        set_nested_value(peer, "port", (source["peer_port"] or default_port).read_scalar())
        set_nested_value(peer, "password", source["password"].read_text())
        result.copy_scalar_setting("network.bgp.asn", source["my_asn"])
        if set(source["address_pool"].read_strings()) != set(names):
            source["address_pool"].reject("every pool is announced to every peer")
        peers.append(peer)
    set_nested_value(result.settings, "network.bgp.peers", peers)


def _import_registries(variables: TrackedValue, result: Imported) -> None:
    registries: dict[str, dict[str, Any]] = {}
    for entry in variables["containerd_registries_mirrors"].items():
        for mirror in entry["mirrors"].items():
            name, url = entry["prefix"].read_text(), mirror["host"].read_text()
            host = url.partition("://")[2].partition("/")[0]
            mirror["capabilities"].accept_if_one_of(["pull", "resolve"], ["resolve", "pull"])
            if mirror["skip_verify"].read_boolean():
                registries.setdefault(host, {})["insecure"] = True
            if url.rstrip("/") not in (f"https://{name}", f"https://registry-1.{name}"):
                registries.setdefault("*" if name == "_default" else name, {}).setdefault(
                    "mirrors", []
                ).append(url)
    insecure = variables["containerd_insecure_registries"]
    for entry in insecure.items():
        registries.setdefault(entry.read_text().rpartition("://")[2].rstrip("/"), {})["insecure"] = True
    for name, entry in (*insecure.entries().items(), *variables["containerd_registries"].entries().items()):
        for url in entry.read_strings():
            if name in insecure.entries():
                registries.setdefault(urlsplit(url).netloc or name, {})["insecure"] = True
            if urlsplit(url).netloc not in ("", name, f"registry-1.{name}"):
                registries.setdefault(name, {}).setdefault("mirrors", []).append(url)
    for variable, name in _IMAGE_REPOSITORIES.items():
        host, _, path = variables[variable].read_text().rstrip("/").partition("/")
        if host not in ("", name):
            url = f"https://{host}/v2/{path}" if path else f"https://{host}"
            registries.setdefault(name, {}).setdefault("mirrors", []).insert(0, url)
            result.notes.append(
                f"{variable}: it now mirrors {name}, and needs the images of `kubeforge images required`."
            )
    set_nested_value(result.settings, "registries", registries)


def _import_dns(variables: TrackedValue, result: Imported) -> None:
    result.extend_list_setting("dns.upstream_servers", variables["upstream_dns_servers"].read_strings())
    domains: dict[str, list[str]] = {}
    for entry in variables["coredns_external_zones"].items():
        for zone in entry["zones"].items():
            name = zone.read_text().removesuffix(":53")
            if ":" in name or "/" in name:
                zone.reject("only domains on port 53 are imported")
            else:
                domains.setdefault(name, []).extend(entry["nameservers"].read_strings())
    set_nested_value(result.settings, "dns.stub_domains", domains)
    for line in variables["dns_etchosts"].read_text().splitlines():
        words = line.partition("#")[0].split()
        if words and not corefile.import_hosts_line(words, result):
            variables["dns_etchosts"].reject("some lines are not an address followed by names")
