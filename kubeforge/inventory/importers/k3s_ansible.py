"""Imports the variables of a k3s-ansible inventory; pure.

Source: k3s-ansible's inventory-sample.yml, and k3s's references for its flags and registries.yaml.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from typing import Any, NamedTuple

import yaml

from kubeforge.inventory.importers import flags, k3s_load_balancers, kubelet, proxy
from kubeforge.inventory.importers.result import VERSION_ADVICE, Imported, deep_merge, set_nested_value
from kubeforge.inventory.importers.tracking import TrackedValue

#: What k3s does when nothing is configured.
_DEFAULTS = {
    "pod_cidr": "10.42.0.0/16",
    "service_cidr": "10.43.0.0/16",
    "gateway": {"enabled": True},
}
_SCALARS = {
    "cluster-domain": "cluster_domain",
    "service-node-port-range": "node_port_range",
    "default-local-storage-path": "node_storage.path",
}
_DISABLE = {
    "traefik": ("gateway.enabled", False),
    "metrics-server": ("metrics_server", False),
    "local-storage": ("node_storage.enabled", False),
    "coredns": ("dns.provider", "external"),
}
_BACKENDS = {
    "vxlan": {"mode": "vxlan"},
    "host-gw": {"mode": "routes"},
    "wireguard-native": {"mode": "vxlan", "encryption": "wireguard"},
    "none": {"plugin": "none"},
}
_ADVICE = {
    "k3s_version": VERSION_ADVICE,
    "token": "`up` creates a token when a machine joins",
    "k3s_token": "`up` creates a token when a machine joins",
    **dict.fromkeys(
        ("flannel_iface", "flannel-iface"),
        "set kubeforge_address to each machine's address on that interface",
    ),
    "master_ip": "nodes use the control plane's address, or api.host",
    "extra_manifests": "list them under addons",
    "airgap_dir": "list image archives under images.archives",
    "datastore-endpoint": "the datastore is etcd, or SQLite on a single control-plane machine",
}


class Host(NamedTuple):
    """A k3s host. `connection` has its `ansible_` variables, and `variables` all others."""

    is_server: bool
    connection: dict[str, Any]
    variables: TrackedValue


def import_k3s_hosts(hosts: Mapping[str, Host]) -> Imported:
    """Import all hosts, by inventory name."""
    result = Imported(groups={"control_plane": {}, "workers": {}})
    servers = [name for name, host in hosts.items() if host.is_server]
    server_addresses = {*servers, *(hosts[name].connection.get("ansible_host") for name in servers)}
    tracked_values: list[TrackedValue] = []
    machines = []
    for name, host in sorted(hosts.items(), key=lambda item: not item[1].is_server):
        role, other_role = ("server", "agent") if host.is_server else ("agent", "server")
        arguments = host.variables[f"extra_{role}_args"]
        options = [
            TrackedValue(flags.parse_command_line(arguments), arguments.name),
            _parse_yaml_variable(host.variables[f"{role}_config_yaml"]),
        ]
        if len(servers) < len(hosts):  # The machines with the other role read these.
            for key, entry in host.variables.entries().items():
                if key in (f"extra_{other_role}_args", f"{other_role}_config_yaml"):
                    entry.read_whole_value()
        if host.variables["api_endpoint"].read_text() not in server_addresses:
            result.copy_scalar_setting("api.host", host.variables["api_endpoint"])
        tracked_values += [host.variables, *options, *_import_shared_options(host.variables, result)]
        if host.is_server:
            _import_server_options(options, result)
        machines.append(_import_machine(name, host, options, result))
    kubelet.import_flags(machines, result)
    result.settings = deep_merge(_DEFAULTS, result.settings)
    result.settings.setdefault("network", dict(_BACKENDS["vxlan"]))
    for host in hosts.values():
        k3s_load_balancers.import_load_balancers(host.variables, result)
    _replace_packaged_components(result)
    result.settings.setdefault("datastore", "sqlite" if len(servers) == 1 else "etcd")
    for document in tracked_values:
        result.record_unread_values(document, _ADVICE)
    return result


def _replace_packaged_components(result: Imported) -> None:
    """Serve the classes of Traefik and local-path-provisioner, and do what ServiceLB does."""
    if result.get("gateway.enabled"):
        # Traefik does not forward to ExternalName Services either.
        result.settings["gateway"] = {"enabled": True, "classes": ["traefik"], "external_names": False}
        result.unsupported["Traefik"] = (
            "the gateway serves Ingresses of the class traefik; for IngressRoutes and Middlewares, run "
            "Traefik as an add-on (docs/coming-from.md)"
        )
    if result.get("node_storage.enabled") is not False:
        set_nested_value(result.settings, "node_storage.classes", ["local-path"])
    if result.get("metal_load_balancer"):
        result.unsupported.pop("ServiceLB", None)
    elif "ServiceLB" in result.unsupported and result.get("kube_proxy") is not False:
        del result.unsupported["ServiceLB"]
        result.settings["metal_load_balancer"] = {"node_addresses": True}


def _parse_yaml_variable(source: TrackedValue) -> TrackedValue:
    """Parse a variable that holds a YAML file."""
    try:
        return TrackedValue(yaml.safe_load(source.read_text()), source.name)
    except yaml.YAMLError:
        source.reject("this is not valid YAML")
        return TrackedValue(None)


def _import_shared_options(variables: TrackedValue, result: Imported) -> list[TrackedValue]:
    """Import what servers and agents have in common, and return the documents that were parsed."""
    result.copy_scalar_setting("name", variables["cluster_context"])
    result.copy_scalar_setting("api.port", variables["api_port"])
    source = variables["extra_service_envs"]
    environment = TrackedValue(dict(item.partition("=")[::2] for item in source.read_strings()), source.name)
    proxy.import_proxy_settings(
        result,
        *(
            environment[f"CONTAINERD_{name}"] or environment[name] or environment[name.lower()]
            for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
        ),
    )
    has_custom_registries = variables["custom_registries"].read_boolean()
    config = _parse_yaml_variable(
        variables["custom_registries_yaml" if has_custom_registries else "registries_config_yaml"]
    )
    registries: dict[str, dict[str, Any]] = {}
    for name, entry in config["mirrors"].entries().items():
        set_nested_value(registries.setdefault(name, {}), "mirrors", entry["endpoint"].read_strings())
    for name, entry in config["configs"].entries().items():
        entry["auth"].reject("put the credentials under registries, encrypted with ansible-vault")
        if entry["tls.insecure_skip_verify"].read_boolean():
            registries.setdefault(name, {})["insecure"] = True
    result.set_setting("registries", registries, config)
    return [environment, config]


def _import_server_options(sources: list[TrackedValue], result: Imported) -> None:
    has_service_lb = True
    for options in sources:
        for key, setting in _SCALARS.items():
            result.copy_scalar_setting(setting, options[key])
        for key, setting in (("cluster-cidr", "pod_cidr"), ("service-cidr", "service_cidr")):
            result.set_setting(setting, ",".join(options[key].read_comma_separated()), options[key])
        result.copy_scalar_setting("dns.address", options["cluster-dns"])
        result.extend_list_setting("api.extra_sans", options["tls-san"].read_comma_separated())
        backend = options["flannel-backend"]
        result.set_setting("network", dict(_BACKENDS.get(backend.read_scalar(only=_BACKENDS), {})), backend)
        for key, setting, value in (
            ("cluster-init", "datastore", "etcd"),
            ("secrets-encryption", "encryption_at_rest", "aescbc"),
            ("disable-kube-proxy", "kube_proxy", False),
        ):
            if options[key].read_boolean():
                set_nested_value(result.settings, setting, value)
        disabled_components = options["disable"].read_comma_separated()
        has_service_lb &= "servicelb" not in disabled_components
        for name in disabled_components:
            if name in _DISABLE:
                set_nested_value(result.settings, *_DISABLE[name])
            elif name != "servicelb":
                result.unsupported[f"{options['disable'].name} {name}"] = ""
    for component in ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd"):
        flags.import_arguments(result, component, _component_arguments(sources, component))
    if has_service_lb:
        result.unsupported["ServiceLB"] = "without kube-proxy, its replacement has to serve load balancers"


def _component_arguments(sources: list[TrackedValue], component: str) -> list[flags.Argument]:
    """Return a component's arguments. Those of the command line come last, so that they take precedence."""
    return [item for options in reversed(sources) for item in flags.read(options[f"{component}-arg"])]


def _import_machine(name: str, host: Host, sources: list[TrackedValue], result: Imported) -> kubelet.Machine:
    variables = {"ansible_host": name, **host.connection}
    if host.is_server:
        variables["kubeforge_node_taints"] = []  # k3s runs pods on its servers.
    for options in sources:
        kubelet.add_labels(variables, options["node-label"].read_comma_separated())
        kubelet.add_taints(variables, options["node-taint"].read_comma_separated())
    arguments, file = sources
    set_nested_value(
        variables,
        "kubeforge_address",
        ",".join((arguments["node-ip"] or file["node-ip"]).read_comma_separated()),
    )
    node = (
        arguments["node-name"]
        or file["node-name"]
        or TrackedValue("" if _is_ip_address(name) else name.lower())
    )
    group, prefix = ("control_plane", "cp") if host.is_server else ("workers", "w")
    result.add_machine(group, node, prefix, variables)
    return variables, _component_arguments(sources, "kubelet")


def _is_ip_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
