"""Imports the variables of a k3s-ansible inventory; pure.

Source: k3s-ansible's inventory-sample.yml, and k3s's references for its flags and registries.yaml.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from typing import Any, NamedTuple

import yaml

from kubeforge.inventory.importers import flags, kubelet, proxy
from kubeforge.inventory.importers.result import VERSION, Imported, merged, put
from kubeforge.inventory.importers.tracking import Tracked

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
    "k3s_version": VERSION,
    "token": "`up` creates a token when a machine joins",
    "extra_manifests": "list them under addons",
    "airgap_dir": "list image archives under images.archives",
    "datastore-endpoint": "the datastore is etcd, or SQLite on a single control-plane machine",
}


class Host(NamedTuple):
    """A k3s host. `connection` has its `ansible_` variables, and `variables` all others."""

    is_server: bool
    connection: dict[str, Any]
    variables: Tracked


def convert(hosts: Mapping[str, Host]) -> Imported:
    """Import all hosts, by inventory name."""
    result = Imported(groups={"control_plane": {}, "workers": {}})
    servers = [name for name, host in hosts.items() if host.is_server]
    own = {*servers, *(hosts[name].connection.get("ansible_host") for name in servers)}
    tracked: list[Tracked] = []
    machines = []
    for name, host in sorted(hosts.items(), key=lambda item: not item[1].is_server):
        role, other = ("server", "agent") if host.is_server else ("agent", "server")
        arguments = host.variables[f"extra_{role}_args"]
        options = [
            Tracked(flags.command_line(arguments), arguments.name),
            _yaml(host.variables[f"{role}_config_yaml"]),
        ]
        if len(servers) < len(hosts):  # The machines with the other role read these.
            for key, entry in host.variables.entries().items():
                if key in (f"extra_{other}_args", f"{other}_config_yaml"):
                    entry.whole()
        if host.variables["api_endpoint"].text() not in own:
            result.copy("api.host", host.variables["api_endpoint"])
        tracked += [host.variables, *options, *_shared(host.variables, result)]
        if host.is_server:
            _server(options, result)
        machines.append(_machine(name, host, options, result))
    kubelet.arguments(machines, result)
    result.settings = merged(_DEFAULTS, result.settings)
    result.settings.setdefault("network", dict(_BACKENDS["vxlan"]))
    result.settings.setdefault("datastore", "sqlite" if len(servers) == 1 else "etcd")
    for document in tracked:
        result.list_unread(document, _ADVICE)
    return result


def _yaml(source: Tracked) -> Tracked:
    """Parse a variable that holds a YAML file."""
    try:
        return Tracked(yaml.safe_load(source.text()), source.name)
    except yaml.YAMLError:
        source.reject("this is not valid YAML")
        return Tracked(None)


def _shared(variables: Tracked, result: Imported) -> list[Tracked]:
    """Import what servers and agents have in common, and return the documents that were parsed."""
    result.copy("name", variables["cluster_context"])
    result.copy("api.port", variables["api_port"])
    source = variables["extra_service_envs"]
    environment = Tracked(dict(one.partition("=")[::2] for one in source.strings()), source.name)
    proxy.carry(
        result,
        *(
            environment[f"CONTAINERD_{name}"] or environment[name] or environment[name.lower()]
            for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
        ),
    )
    config = _yaml(variables["registries_config_yaml"])
    registries: dict[str, dict[str, Any]] = {}
    for name, entry in config["mirrors"].entries().items():
        put(registries.setdefault(name, {}), "mirrors", entry["endpoint"].strings())
    for name, entry in config["configs"].entries().items():
        entry["auth"].reject("put the credentials under registries, encrypted with ansible-vault")
        if entry["tls.insecure_skip_verify"].boolean():
            registries.setdefault(name, {})["insecure"] = True
    result.set("registries", registries, config)
    return [environment, config]


def _server(sources: list[Tracked], result: Imported) -> None:
    has_service_lb = True
    for options in sources:
        for key, setting in _SCALARS.items():
            result.copy(setting, options[key])
        for key, setting in (("cluster-cidr", "pod_cidr"), ("service-cidr", "service_cidr")):
            result.set(setting, ",".join(options[key].separated()), options[key])
        result.copy("dns.address", options["cluster-dns"])
        result.extend("api.extra_sans", options["tls-san"].separated())
        backend = options["flannel-backend"]
        result.set("network", dict(_BACKENDS.get(backend.scalar(only=_BACKENDS), {})), backend)
        for key, setting, value in (
            ("cluster-init", "datastore", "etcd"),
            ("secrets-encryption", "encryption_at_rest", "aescbc"),
            ("disable-kube-proxy", "kube_proxy", False),
        ):
            if options[key].boolean():
                put(result.settings, setting, value)
        disabled = options["disable"].separated()
        has_service_lb &= "servicelb" not in disabled
        for name in disabled:
            if name in _DISABLE:
                put(result.settings, *_DISABLE[name])
            elif name != "servicelb":
                result.unsupported[f"{options['disable'].name} {name}"] = ""
    for component in ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd"):
        flags.carry(result, component, _arguments(sources, component))
    if has_service_lb:
        result.unsupported["ServiceLB"] = "LoadBalancer Services need metal_load_balancer.addresses"


def _arguments(sources: list[Tracked], component: str) -> list[flags.Argument]:
    """Return a component's arguments. Those of the command line come last, so that they take precedence."""
    return [one for options in reversed(sources) for one in flags.read(options[f"{component}-arg"])]


def _machine(name: str, host: Host, sources: list[Tracked], result: Imported) -> kubelet.Machine:
    variables = {"ansible_host": name, **host.connection}
    if host.is_server:
        variables["kubeforge_node_taints"] = []  # k3s runs pods on its servers.
    for options in sources:
        kubelet.add_labels(variables, options["node-label"].separated())
        kubelet.add_taints(variables, options["node-taint"].separated())
    arguments, file = sources
    put(variables, "kubeforge_address", ",".join((arguments["node-ip"] or file["node-ip"]).separated()))
    node = arguments["node-name"] or file["node-name"] or Tracked("" if _is_address(name) else name.lower())
    group, prefix = ("control_plane", "cp") if host.is_server else ("workers", "w")
    result.add_machine(group, node, prefix, variables)
    return variables, _arguments(sources, "kubelet")


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
