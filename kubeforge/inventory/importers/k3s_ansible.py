"""Imports the hosts of a k3s or RKE2 cluster, with the options that k3s_roles.py or k3s_config.py find; pure.

Source: k3s-ansible's inventory-sample.yml, and k3s's references for its flags and registries.yaml.
"""

import copy
import ipaddress
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import yaml

from kubeforge.inventory import yaml_reader
from kubeforge.inventory.importers import (
    flags,
    k3s_advice,
    k3s_backups,
    k3s_load_balancers,
    k3s_named_files,
    k3s_registries,
    k3s_roles,
    kubelet,
    proxy,
    rke2,
)
from kubeforge.inventory.importers.k3s_roles import Options, Product, first_set
from kubeforge.inventory.importers.result import PROXY_MODES, Imported, deep_merge, set_nested_value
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
    "pause-image": "images.pause",
    "default-local-storage-path": "node_storage.path",
}
_DISABLE = {
    "traefik": ("gateway.enabled", False),
    "metrics-server": ("metrics_server", False),
    "local-storage": ("node_storage.enabled", False),
    "coredns": ("dns.provider", "external"),
}
#: KubeForge installs none of these, or handles them elsewhere.
_ABSENT = (
    *("servicelb", "runtimes", "flannel", "snapshot-controller", "snapshot-controller-crd"),
    "snapshot-validation-webhook",
)
_BACKENDS = {
    "vxlan": {"mode": "vxlan"},
    "host-gw": {"mode": "routes"},
    "wireguard-native": {"mode": "vxlan", "encryption": "wireguard"},
    "wireguard": {"mode": "vxlan", "encryption": "wireguard"},
    "ipsec": {"mode": "vxlan", "encryption": "ipsec"},
    "none": {"plugin": "none"},
}


class Host(NamedTuple):
    """A k3s host. `connection` has its `ansible_` variables, and `variables` all others.

    A host that is not from an inventory has the content of its config.yaml and registries.yaml instead,
    and its other `files`.
    """

    is_server: bool
    connection: dict[str, Any]
    variables: TrackedValue
    config_file: TrackedValue | None = None
    registries_file: TrackedValue | None = None
    files: k3s_named_files.Files | None = None


def import_k3s_hosts(hosts: Mapping[str, Host], product: Product = "k3s") -> Imported:
    """Import all hosts, by inventory name."""
    result = Imported(groups={"control_plane": {}, "workers": {}})
    tracked_values: list[TrackedValue] = []
    machines = []
    has_service_lb, has_cloud_controller = True, True
    for name, host in sorted(hosts.items(), key=lambda item: not item[1].is_server):
        documents = _option_documents(host)
        role: k3s_roles.Role = "server" if host.is_server else "agent"
        sources: list[Options] = [*documents, k3s_roles.OptionVariables(host.variables, product, role)]
        tracked_values += [host.variables, *documents, *_import_shared_options(host, sources, result)]
        if host.is_server:
            _import_server_options(sources, result)
            if product == "rke2":
                rke2.import_server_options(sources, result)
            has_service_lb &= _has_service_lb(sources, product)
            has_cloud_controller &= not any(
                item["disable-cloud-controller"].read_boolean() for item in sources
            )
        _import_agent_options(sources, result)
        machines.append((_import_machine(name, host, sources, result), sources, host.files))
    result.settings = deep_merge(copy.deepcopy(_DEFAULTS), result.settings)
    for machine, sources, files in machines:
        tracked_values += k3s_named_files.import_files(machine, sources, files, result)
        if has_cloud_controller:  # Only k3s's own one was there to initialize the node.
            machine[1][:] = [argument for argument in machine[1] if argument.name != "cloud-provider"]
    kubelet.import_flags([machine for machine, _, _ in machines], result)
    result.settings.setdefault("network", dict(_BACKENDS["vxlan"]))
    for host in hosts.values():
        k3s_load_balancers.import_load_balancers(host.variables, result)
        rke2.import_role_variables(host.variables, result)
        for plugin in ("calico", "cilium"):  # The fork with kube-vip installs these instead of flannel.
            if host.variables[f"{plugin}_iface"]:
                result.settings["network"] |= {"plugin": plugin, "mode": "vxlan"}
    _import_endpoint(hosts, result)
    _replace_packaged_components(result, product, has_service_lb=has_service_lb)
    is_single_server = len(result.groups["control_plane"]) == 1
    result.settings.setdefault("datastore", "sqlite" if is_single_server and product == "k3s" else "etcd")
    if "backup" in result.settings:
        result.settings["backup"].setdefault("schedule", k3s_backups.DEFAULT_SCHEDULE)
    _note_deleted_paths(result)
    _skip_variables_of_the_other_role(list(hosts.values()))
    for document in tracked_values:
        result.record_unread_values(document, k3s_advice.ADVICE if product == "k3s" else k3s_advice.FOR_RKE2)
    return result


def _option_documents(host: Host) -> list[TrackedValue]:
    """Return a host's command lines and configuration files, with those that take precedence first."""
    role = "server" if host.is_server else "agent"
    command_lines = (host.variables[name] for name in k3s_roles.ARGUMENTS[role])
    documents = [
        *(TrackedValue(flags.parse_command_line(source), source.name) for source in command_lines),
        *(_parse_yaml_variable(host.variables[name]) for name in k3s_roles.FILES[role]),
        *filter(None, [host.config_file]),
    ]
    for document in documents:
        for option in document.entries().values():
            option.accept_if_one_of(False, "false")  # Switches are off by default.
    return documents


def _skip_variables_of_the_other_role(hosts: Sequence[Host]) -> None:
    """Do not list a variable for agents because only servers read it, or the reverse."""
    for is_server in (True, False):
        others = (host.variables.evaluated_names for host in hosts if host.is_server != is_server)
        read_by_others = frozenset[str]().union(*others)
        for variables in (host.variables for host in hosts if host.is_server == is_server):
            for name, entry in variables.entries().items():
                if name in read_by_others and name not in variables.evaluated_names:
                    entry.read_whole_value()


def _import_endpoint(hosts: Mapping[str, Host], result: Imported) -> None:
    """Import the address at which nodes register, unless it is a server's own or the virtual IP."""
    known_addresses = {name for name, host in hosts.items() if host.is_server} | {result.get("api.vip")}
    for server in result.groups["control_plane"].values():
        known_addresses |= {server["ansible_host"], *server.get("kubeforge_address", "").split(",")}
    for host in hosts.values():
        endpoint = first_set(host.variables, *k3s_roles.ENDPOINTS)
        if endpoint.read_text() not in known_addresses:
            result.copy_scalar_setting("api.host", endpoint)
    if address := result.get("api.host"):
        result.notes.append(
            f"api.host is {address}. If that is a virtual IP of kube-vip or keepalived, rename it to api.vip."
        )


def _has_service_lb(sources: Sequence[Options], product: Product) -> bool:
    if product == "rke2":
        return True in [options["enable-servicelb"].read_boolean() for options in sources]
    return all("servicelb" not in _disabled_components(options) for options in sources)


def _disabled_components(options: Options) -> list[str]:
    return [name for key in ("disable", "no-deploy") for name in options[key].read_comma_separated()]


def _replace_packaged_components(result: Imported, product: Product, *, has_service_lb: bool) -> None:
    """Serve the classes of Traefik and local-path-provisioner, and do what ServiceLB does."""
    if result.get("gateway.enabled") and (product == "k3s" or result.get("gateway.classes")):
        result.settings["gateway"]["classes"] = ["traefik"]
        result.unsupported["Traefik"] = (
            "the gateway serves Ingresses of the class traefik; for IngressRoutes and Middlewares, run "
            "Traefik as an add-on (docs/coming-from.md)"
        )
    if product == "k3s" and result.get("node_storage.enabled") is not False:
        set_nested_value(result.settings, "node_storage.classes", ["local-path"])
    if not has_service_lb or result.get("metal_load_balancer"):
        return
    if result.get("kube_proxy") is False:
        result.unsupported["ServiceLB"] = "without kube-proxy, its replacement has to serve load balancers"
    elif result.get("proxy_mode") == "ipvs":
        result.unsupported["ServiceLB"] = "with IPVS, set metal_load_balancer.addresses"
    else:
        result.settings["metal_load_balancer"] = {"node_addresses": True}


def _note_deleted_paths(result: Imported) -> None:
    values = {"node_storage.path": result.get("node_storage.path")}
    for component, component_flags in result.settings.get("component_flags", {}).items():
        values |= {f"component_flags.{component}.{name}": value for name, value in component_flags.items()}
    result.notes += [
        f"{name} is {value}, where the uninstall script deletes files. Choose another directory."
        for name, value in values.items()
        if str(value).startswith(k3s_backups.DELETED_DIRECTORIES)
    ]


def _parse_yaml_variable(source: TrackedValue) -> TrackedValue:
    """Parse a variable that holds a YAML file: as a mapping, as text, or as a list of lines."""
    if isinstance(source.value, Mapping):
        return TrackedValue(source.read_whole_value(), source.name)
    if isinstance(source.value, bool):
        return TrackedValue(None)
    try:
        return TrackedValue(yaml_reader.load_foreign("\n".join(source.read_strings())), source.name)
    except yaml.YAMLError as error:
        source.reject(f"this is not valid YAML: {getattr(error, 'problem', error)}")
        return TrackedValue(None)


def _import_shared_options(host: Host, sources: Sequence[Options], result: Imported) -> list[TrackedValue]:
    """Import what servers and agents have in common, and return the documents that were parsed."""
    variables = host.variables
    result.copy_scalar_setting("name", variables["cluster_context"])
    result.copy_scalar_setting("api.port", variables["api_port"])
    source = first_set(variables, "extra_service_envs", "k3s_service_env_vars", "rke2_environment_options")
    environment = TrackedValue(
        source.read_whole_value()
        if source.entries()
        else dict(item.partition("=")[::2] for item in source.read_strings()),
        source.name,
    )
    proxy.import_proxy_settings(
        result,
        *(
            environment[f"CONTAINERD_{name}"] or environment[name] or environment[name.lower()]
            for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
        ),
    )
    config = host.registries_file or _parse_yaml_variable(
        variables["custom_registries_yaml"]
        if variables["custom_registries"].read_boolean()
        else first_set(variables, "registries_config_yaml", "k3s_registries")
    )
    k3s_registries.import_registries(config, sources, result)
    return [environment, config]


def _import_server_options(sources: Sequence[Options], result: Imported) -> None:
    for options in sources:
        for key, setting in _SCALARS.items():
            result.copy_scalar_setting(setting, options[key])
        for key, setting in (("cluster-cidr", "pod_cidr"), ("service-cidr", "service_cidr")):
            result.set_setting(setting, ",".join(options[key].read_comma_separated()), options[key])
        for address in options["cluster-dns"].read_comma_separated()[:1]:
            result.set_setting("dns.address", address, options["cluster-dns"])
        port = options["https-listen-port"]
        if str(port.value).isdecimal():
            result.set_setting("api.port", int(port.read_text()), port)
        result.extend_list_setting("api.extra_sans", options["tls-san"].read_comma_separated())
        backend = options["flannel-backend"]
        result.set_setting("network", dict(_BACKENDS.get(backend.read_scalar(only=_BACKENDS), {})), backend)
        provider = options["secrets-encryption-provider"].read_scalar(only=("aescbc", "secretbox"))
        # Secrets are encrypted anyway, so only the choice of another provider is imported.
        if options["secrets-encryption"].read_boolean() and provider == "aescbc":
            set_nested_value(result.settings, "encryption_at_rest", provider)
        for key, setting, value in (
            ("cluster-init", "datastore", "etcd"),
            ("disable-kube-proxy", "kube_proxy", False),
        ):
            if options[key].read_boolean():
                set_nested_value(result.settings, setting, value)
        for name in _disabled_components(options):
            component = name.removeprefix("rke2-")
            if rke2.is_imported_component(name) or component in _ABSENT:
                continue
            if component in _DISABLE:
                set_nested_value(result.settings, *_DISABLE[component])
            else:
                result.unsupported[f"{options['disable'].name} {name}"] = ""
        k3s_backups.import_snapshot_options(options, result)
        options["flannel-ipv6-masq"].read_boolean()  # The built-in network always masquerades.
        options["bind-address"].accept_if_one_of("0.0.0.0")
        for key in ("disable-helm-controller", "disable-cloud-controller"):  # KubeForge runs neither.
            options[key].read_boolean()
    if result.get("network.plugin") == "none":
        for options in sources:
            options["disable-network-policy"].read_boolean()
    for component in ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd"):
        flags.import_arguments(result, component, _component_arguments(sources, component))


def _import_agent_options(sources: Sequence[Options], result: Imported) -> None:
    """Import the options that every machine can have, and that are cluster-wide in KubeForge."""
    for options in sources:
        kubelet.import_runtime_endpoint(options["container-runtime-endpoint"], result)
    arguments = []
    for argument in _component_arguments(sources, "kube-proxy"):
        if argument.name == "proxy-mode" and argument.value in PROXY_MODES:
            result.set_setting("proxy_mode", argument.value, argument.source)
        else:
            arguments.append(argument)
    flags.import_arguments(result, "kube-proxy", arguments)


def _component_arguments(sources: Sequence[Options], component: str) -> list[flags.Argument]:
    """Return a component's arguments. Those of the command line come last, so that they take precedence."""
    return [item for options in reversed(sources) for item in flags.read(options[f"{component}-arg"])]


def _import_machine(name: str, host: Host, sources: Sequence[Options], result: Imported) -> kubelet.Machine:
    def first(option: str) -> TrackedValue:
        return next(filter(None, (options[option] for options in sources)), TrackedValue(None))

    variables = {"ansible_host": name, **host.connection}
    if host.is_server:
        variables["kubeforge_node_taints"] = []  # k3s runs pods on its servers.
        variables["kubeforge_node_labels"] = {"node-role.kubernetes.io/control-plane": "true"}
    for options in sources:
        kubelet.add_labels(variables, options["node-label"].read_comma_separated())
        kubelet.add_taints(variables, options["node-taint"].read_comma_separated())
    addresses = (first("node-ip") or first("advertise-address")).read_comma_separated()
    set_nested_value(variables, "kubeforge_address", ",".join(addresses))
    node = first("node-name") or TrackedValue("" if _is_ip_address(name) else name.replace("_", "-"))
    for options in sources:
        options["node-ip"].accept_if_one_of(",".join(addresses))
        options["advertise-address"].accept_if_one_of(*addresses)
    group, prefix = ("control_plane", "cp") if host.is_server else ("workers", "w")
    result.add_machine(group, node, prefix, variables)
    arguments = _component_arguments(sources, "kubelet")
    if (protection := first("protect-kernel-defaults")).read_boolean():
        arguments.append(flags.Argument("protect-kernel-defaults", "true", protection))
    return variables, arguments


def _is_ip_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
