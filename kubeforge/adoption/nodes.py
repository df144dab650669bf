"""Turns the configuration of the kubelets and of kube-proxy into settings. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Any

from control_plane.component_base import kubelet_configuration
from control_plane.component_base.flag_tables import kubelet as command_line
from control_plane.component_base.flags import UsageError
from kubeforge.adoption import control_plane, machines
from kubeforge.adoption.findings import Findings
from kubeforge.config import kubelets, runtimes

_FLAGS_SET_BY_ROLES = (
    *("config", "config-dir", "kubeconfig", "bootstrap-kubeconfig", "hostname-override", "node-ip"),
    # These only count when a node registers, or not at all.
    *("node-labels", "register-with-taints", "pod-infra-container-image"),
)
_KUBEFORGE_VALUES: dict[str, tuple[Any, ...]] = {
    "apiVersion": (kubelet_configuration.API_VERSION,),
    "kind": ("KubeletConfiguration",),
    "address": ("0.0.0.0", "::"),
    "healthzBindAddress": ("127.0.0.1",),
    "healthzPort": (10248,),
    "port": (10250,),
    "rotateCertificates": (True,),
    "serverTLSBootstrap": (True,),
    "tlsMinVersion": ("VersionTLS12",),
    "staticPodPath": (machines.MANIFESTS,),
    "resolvConf": ("/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"),
    "authorization": ({"mode": "Webhook"},),
    "authentication": tuple(
        {"anonymous": {"enabled": False}, "webhook": {"enabled": True}, "x509": {"clientCAFile": path}}
        for path in ("/etc/kubernetes/pki/ca.crt", "/etc/kubernetes/ssl/ca.crt")
    ),
}
"""Values that mean the same as what the role writes."""
_TEST_IMAGE = "registry.k8s.io/e2e-test-images/busybox:1.37.0-1"
_UNSET: tuple[Any, ...] = (None, "", "0s", {}, [])
_EMPTY_MEANS_OFF = ("enforceNodeAllocatable", "evictionHard", "resolvConf")
_CLUSTER_FLAGS = {
    "clusterDNS": "cluster-dns",
    "resolvConf": "resolv-conf",
    "tlsCipherSuites": "tls-cipher-suites",
    "tlsMinVersion": "tls-min-version",
}
"""Fields that the role writes, with the flags that override them on all machines."""
_PROXY_ZEROS: dict[str, tuple[str, ...]] = {
    "conntrack": ("maxPerCore", "min", "tcpCloseWaitTimeout", "tcpEstablishedTimeout"),
    "iptables": ("localhostNodePorts", "masqueradeBit"),
    "nftables": ("masqueradeBit",),
}
"""kube-proxy's fields in which false or zero is not the same as unset."""


def _without_unset_values(value: Mapping[str, Any], unset_values: tuple[Any, ...]) -> dict[str, Any]:
    """Drop the zero values that kubeadm writes for fields that nobody has set."""
    cleaned_config = {
        key: _without_unset_values(item, unset_values) if isinstance(item, dict) else item
        for key, item in value.items()
    }
    return {key: item for key, item in cleaned_config.items() if item not in unset_values}


def _deep_merge(base: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    nested_keys = [
        key for key in overrides if isinstance(overrides[key], dict) and isinstance(base.get(key), dict)
    ]
    return {**base, **overrides, **{key: _deep_merge(base[key], overrides[key]) for key in nested_keys}}


def _effective_kubelet_configuration(
    machine_survey: machines.Survey, findings: Findings
) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the effective KubeletConfiguration, and the flags that have no field in it."""
    component_info = machine_survey.programs["kubelet"]
    config = machines.parse_mapping(component_info.flag_file_content("config"))
    for path in sorted(component_info.files.keys() - {component_info.flag_value("config")}):
        config = _deep_merge(config, machines.parse_mapping(component_info.files[path]))
    flags = control_plane.single_valued_flags("kubelet", component_info, findings)
    flags = {name: value for name, value in flags.items() if name not in _FLAGS_SET_BY_ROLES}
    fields = [
        f"--{flag.name}={flags.pop(flag.name)}"
        for _, flag in command_line.CONFIG_FIELD_FLAGS
        if flag.name in flags
    ]
    try:
        config = _deep_merge(
            config, command_line.to_configuration_fields(command_line.FLAG_SET.parse(fields))
        )
        for warning in kubelet_configuration.feature_gate_warnings(kubelet_configuration.read(config)):
            findings.notes.add(f"the kubelet's feature gate {warning}")
    except (UsageError, ValueError) as error:
        text = f"the kubelet's configuration is not supported: {error}; change it, and restart the kubelet"
        findings.blockers.add(text, machine_survey.machine.name)
    config["logging"] = _without_unset_values(config.get("logging") or {}, (*_UNSET, 0, "0"))
    disabled_settings = {key: config[key] for key in _EMPTY_MEANS_OFF if config.get(key) is not None}
    return _without_unset_values(config, _UNSET) | disabled_settings, flags


def _cluster_flags(configs: Sequence[dict[str, Any]]) -> dict[str, str]:
    """Return the flags that keep custom values which all kubelets share."""
    flags = {}
    for key, flag in _CLUSTER_FLAGS.items():
        value = configs[0].get(key)
        is_default = value in _KUBEFORGE_VALUES.get(key, ()) or (key == "clusterDNS" and len(value or ()) < 2)
        if value is None or is_default or any(config.get(key) != value for config in configs):
            continue
        text = ",".join(value) if isinstance(value, list) else str(value)
        if not control_plane.flag_problem("kubelet", flag, text):
            flags[flag] = text
    return flags


def kubelet_settings(
    surveys: Sequence[machines.Survey], findings: Findings
) -> tuple[dict[str, Any], dict[str, dict[str, Any]]]:
    """Return the cluster's settings, and the `kubelet` variable of each node."""
    node_settings, variables, all_flags = [], {}, {}
    configurations = [
        _effective_kubelet_configuration(machine_survey, findings) for machine_survey in surveys
    ]
    overrides = _cluster_flags([config for config, _ in configurations])
    for machine_survey, (config, node_flags) in zip(surveys, configurations, strict=True):
        all_flags[machine_survey.machine.name] = node_flags
        control_plane.check("kubelet", node_flags, findings)
        servers = config.pop("clusterDNS", [])
        config = {key: value for key, value in config.items() if _CLUSTER_FLAGS.get(key) not in overrides}
        if len(servers) != 1 and "cluster-dns" not in overrides:
            findings.notes.add(f"clusterDNS has {len(servers)} addresses, and new pods get exactly one")
        socket = config.pop("containerRuntimeEndpoint", runtimes.CONTAINERD).removeprefix("unix://")
        node_settings.append(
            {
                "cgroup_driver": config.pop("cgroupDriver", "cgroupfs"),
                "cluster_domain": config.pop("clusterDomain", "cluster.local"),
                "dns": {"provider": "external"} | ({"address": servers[0]} if servers else {}),
                "container_runtime": {"endpoint": f"unix://{socket}".replace("///var/run/", "///run/")},
            }
        )
        variables[machine_survey.machine.name] = _kubelet_host_variable(machine_survey, config, findings)
        for key in (key for key in node_settings[0] if node_settings[0][key] != node_settings[-1][key]):
            text = (
                f"the kubelet differs from {surveys[0].machine.name}'s in {key}: {node_settings[-1][key]}; "
                "make it the same"
            )
            findings.blockers.add(text, machine_survey.machine.name)
    common_flags = dict(sorted(set.intersection(*(set(flags.items()) for flags in all_flags.values()))))
    for name, flags in all_flags.items():
        if specific_flags := {flag: value for flag, value in flags.items() if flag not in common_flags}:
            variables[name]["flags"] = specific_flags
    settings = node_settings[0] | {"flags": common_flags | overrides}
    return settings, variables


def image_settings(runtime_endpoint: str, admission_plugins: str, findings: Findings) -> dict[str, Any]:
    """Return the setting that makes the test pods pull their image, if an imported one cannot be used."""
    if runtime_endpoint != runtimes.CONTAINERD:
        reason = "KubeForge cannot import images into this container runtime"
    elif "AlwaysPullImages" in admission_plugins.split(","):
        reason = "with AlwaysPullImages, KubeForge cannot use an imported image"
    else:
        return {}
    findings.notes.add(
        f"{reason}, so its test pods pull {_TEST_IMAGE}; set images.test to use another registry"
    )
    return {"images": {"test": _TEST_IMAGE}}


def _kubelet_host_variable(
    machine_survey: machines.Survey, config: dict[str, Any], findings: Findings
) -> dict[str, Any]:
    if "evictionHard" in config and not config.get("mergeDefaultEvictionSettings"):
        # Upstream drops the thresholds that are not given, while our setting would add them.
        defaults = kubelet_configuration.KubeletConfiguration().eviction_hard
        config["evictionHard"] = dict.fromkeys(defaults, "0%") | config["evictionHard"]
    # Our default reservation could leave too little for the pods that already run. `up` checks that, once the
    # user deletes this.
    config["kubeReserved"] = {"memory": "0"} | config.get("kubeReserved", {})
    if "reservedMemory" in config:
        config["reservedMemory"] = {
            str(reservation["numaNode"]): reservation["limits"] for reservation in config["reservedMemory"]
        }
    result: dict[str, Any] = {}
    for key, value in config.items():
        if (
            setting_name := kubelet_configuration.FIELDS.get(key, "")
        ) in kubelets.KubeletSettings.__struct_fields__:
            result[setting_name] = value
        elif key not in kubelets.MANAGED_FIELDS:
            result.setdefault("config", {})[key] = value
        elif value not in _KUBEFORGE_VALUES.get(key, ()):
            text = f"the kubelet's {key} has no counterpart, because KubeForge sets it"
            if key in ("staticPodPath", "port"):
                text += f"; change it to {_KUBEFORGE_VALUES[key][0]}, and restart the kubelet"
                findings.blockers.add(text, machine_survey.machine.name)
            else:
                findings.notes.add(text, machine_survey.machine.name)
    return result


def proxy_settings(
    config: Mapping[str, Any] | None,
    pod_cidr: str | None,
    service_cidr: str = "",
    findings: Findings | None = None,
) -> dict[str, Any]:
    """Return the settings for a KubeProxyConfiguration, or for a cluster without kube-proxy."""
    if config is None:
        return {"kube_proxy": False}
    findings = findings or Findings()
    mode = config.get("mode") or "iptables"
    cleaned_config = _without_unset_values(config, (*_UNSET, 0, "0"))
    for key in ("apiVersion", "kind", "clientConnection", "hostnameOverride", "mode", "clusterCIDR"):
        cleaned_config.pop(key, None)
    for section, fields in _PROXY_ZEROS.items():
        for field in fields:
            if (value := (config.get(section) or {}).get(field)) is not None:
                cleaned_config.setdefault(section, {})[field] = value
    if config.get("oomScoreAdj") == 0:
        cleaned_config["oomScoreAdj"] = 0
    if mode == "ipvs":
        cleaned_config.setdefault("ipvs", {}).setdefault("strictARP", False)  # The role would turn it on.
    for gate, is_enabled in (config.get("featureGates") or {}).items():
        if problem := control_plane.flag_problem("kube-proxy", "feature-gates", f"{gate}={is_enabled}"):
            findings.blockers.add(f"kube-proxy: {problem}; remove the gate from the ConfigMap kube-proxy")
    cluster_cidr = control_plane.canonical_cidrs(config.get("clusterCIDR") or "")
    if cluster_cidr != pod_cidr:
        cleaned_config["clusterCIDR"] = cluster_cidr
    if not cluster_cidr and ":" in service_cidr:
        cleaned_config["bindAddress"] = (
            "::"  # Without a CIDR, our kube-proxy takes the IP families from this.
        )
    return {"proxy_mode": mode, "proxy_config": cleaned_config}
