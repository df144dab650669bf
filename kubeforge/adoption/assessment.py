"""Decides whether a cluster can be adopted, and derives its inventory and keys. No I/O."""

import json
import operator
import re
import urllib.parse
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import yaml

from control_plane.api import meta, node_addresses
from kubeforge.adoption import control_plane, keys, machines, nodes, objects
from kubeforge.adoption.findings import Findings
from kubeforge.config import external_ips, families, schema, software, upstream
from kubeforge.health import verify
from kubeforge.inventory import connection, model
from kubeforge.inventory.importers.result import escape_templates
from kubeforge.software import version_skew

_SUPPORTED_MINOR_VERSION = software.parse_version(schema.ClusterSettings().kubernetes_version)[:2]
_SUPPORTED_VOLUME_TYPES = frozenset(
    {"configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "hostPath", "image", "local", "nfs"}
    | {"iscsi", "persistentVolumeClaim", "projected", "secret"}
)
"""The types whose mounts our kubelet can take over."""
_OFF_UNTIL_FINISH = ("encryption_at_rest", "hardening")
"""Their defaults apply only once the adoption is finished."""
_IMMUTABLE_SETTINGS = (
    *(
        "provider",
        "datastore",
        "api.host",
        "api.port",
        "api.vip",
        "service_cidr",
        "cluster_domain",
    ),
    *("cgroup_driver", "container_runtime", "network.plugin", "dns.provider", "kube_proxy", "proxy_mode"),
    *(*_OFF_UNTIL_FINISH, "software.source"),
)
"""Settings that must stay as they were read until the adoption is finished."""


class Assessment(msgspec.Struct, frozen=True, kw_only=True):
    """The derived inventory and keys of a cluster, and the findings about adopting it.

    `inventory` is YAML text. `pki` has the files for the state's directory of that name.
    `etcd_directories` has the machines whose etcd data is in an unusual directory. If the cluster
    `keeps_upstream`, its components do not change, so there is nothing to rehearse.
    """

    inventory: str
    pki: dict[str, bytes]
    etcd_version: str
    etcd_directories: dict[str, str] = {}
    blockers: list[str]
    notes: list[str]
    risks: list[str]
    keeps_upstream: bool = False


def internal_addresses(node: meta.Object) -> list[str]:
    """Return a node's first internal address of each IP family."""
    return list(node_addresses.internal_ips(node))


def assess_cluster(
    surveys: Sequence[machines.Survey], cluster: objects.Objects, upstream_path: str | None = None
) -> Assessment:
    """Assess a cluster. At least one of `surveys` is a node with an API server.

    With an `upstream_path`, which is empty for downloads, the cluster keeps upstream's binaries.
    """
    findings = Findings()
    by_name = {meta.name_of(node): node for node in cluster.nodes}
    servers = [machine_survey for machine_survey in surveys if control_plane.API in machine_survey.programs]
    keeps_upstream = upstream_path is not None
    _check_machines(surveys, by_name, findings, keeps_upstream=keeps_upstream)
    _check_etcd_on_workers(surveys, by_name, findings)
    if not keeps_upstream:
        _check_api_objects(cluster, findings)
    converted_settings, files = control_plane.convert_to_settings(surveys, findings)
    kubelet_surveys = [
        machine_survey
        for machine_survey in surveys
        if "kubelet" in machine_survey.programs and machine_survey.machine.name in by_name
    ]
    node_settings, kubelets = nodes.kubelet_settings(kubelet_surveys, findings)
    if flags := node_settings.pop("flags"):
        converted_settings["component_flags"]["kubelet"] = flags
    name = re.sub("[^a-z0-9]+", "-", str(cluster.kubeadm.get("clusterName", "")).lower())[:63].strip("-")
    plugins = (
        converted_settings["component_flags"].get(control_plane.API, {}).get("enable-admission-plugins", "")
    )
    settings = {
        "name": name or "kubernetes",
        "api": _derive_api_settings(servers, cluster, findings),
        "network": {"plugin": "none"},
        "manage_firewall": False,
        "metrics_server": False,
        "node_storage": {"enabled": False},
        **node_settings,
        **nodes.image_settings(node_settings["container_runtime"]["endpoint"], plugins, findings),
        **nodes.proxy_settings(
            cluster.proxy, converted_settings.get("pod_cidr"), converted_settings["service_cidr"], findings
        ),
        **converted_settings,
    }
    if cluster.external_ips and external_ips.PLUGIN not in plugins:
        settings["allowed_external_ips"] = cluster.external_ips
        findings.notes.add("allowed_external_ips lists the externalIPs in use; Services can get no others")
    if upstream_path is not None:
        settings["upstream"] = _derive_upstream_settings(surveys, upstream_path, findings)
    if "pod_cidr" not in settings:
        settings["pod_cidr"] = _unused_pod_cidr(settings["service_cidr"])
        findings.notes.add("the cluster has no podSubnet, so pod_cidr is only a placeholder")
    elif _has_too_few_node_cidrs(converted_settings, len(by_name)):
        # Some Ready nodes have no podCIDR, so the CNI plugin assigns addresses without them.
        controller_flags = converted_settings["component_flags"].setdefault(control_plane.CONTROLLERS, {})
        if controller_flags.get("allocate-node-cidrs") != "false":
            controller_flags["allocate-node-cidrs"] = "false"
            findings.notes.add("the podSubnet has no podCIDR left for some nodes, so no more are allocated")
    oldest_minor = min(
        software.parse_version(server.programs[control_plane.API].version or "1.0")[1] for server in servers
    )
    members = [
        machine_survey.programs["etcd"].version
        for machine_survey in surveys
        if "etcd" in machine_survey.programs
    ]
    return Assessment(
        inventory=_render_inventory(surveys, by_name, settings, kubelets),
        pki=keys.collect_pki_files(surveys, findings) | files,
        etcd_version=max(members, key=software.parse_version, default=""),
        etcd_directories={
            machine_survey.machine.name: machine_survey.etcd_directory
            for machine_survey in surveys
            if machine_survey.etcd_directory
        },
        blockers=findings.blockers.render(),
        notes=findings.notes.render(),
        keeps_upstream=keeps_upstream,
        risks=[]
        if keeps_upstream
        else list(version_skew.apiserver_skew_risks(oldest_minor, _SUPPORTED_MINOR_VERSION[1])),
    )


def _derive_upstream_settings(
    surveys: Sequence[machines.Survey], path: str, findings: Findings
) -> dict[str, Any]:
    """All components get the newest patch release among them, so they must have the same minor version."""
    versions = {
        software.parse_version(program.version)
        for machine_survey in surveys
        for name, program in machine_survey.programs.items()
        if name != "etcd" and program.version
    }
    if len(minors := sorted({version[:2] for version in versions})) > 1:
        names = " and ".join(".".join(map(str, minor)) for minor in minors)
        findings.blockers.add(f"the cluster has Kubernetes {names}; finish its upgrade first")
    version = ".".join(map(str, max(versions, default=())))
    return {"version": version, **({"path": path} if path else {}), "components": ["all"]}


def _unused_pod_cidr(service_cidr: str) -> str:
    """Return a pod CIDR with the Services' IP families, for a CNI plugin that has its own address pools."""
    return ",".join(
        "fd00:10:244::/56" if ":" in cidr else "10.244.0.0/16" for cidr in service_cidr.split(",")
    )


def _has_too_few_node_cidrs(settings: dict[str, Any], node_count: int) -> bool:
    try:
        networks = families.parse(settings["pod_cidr"]).all_networks
    except ValueError:
        return False  # The inventory's validation reports it.
    for network in networks:
        name = "node_cidr_mask_size" if network.version == 4 else "node_cidr_mask_size_ipv6"
        bits = settings.get(name, getattr(schema.ClusterSettings(), name)) - network.prefixlen
        if bits >= 0 and node_count > 2**bits:
            return True
    return False


def _check_machines(
    surveys: Sequence[machines.Survey],
    by_name: dict[str, meta.Object],
    findings: Findings,
    *,
    keeps_upstream: bool = False,
) -> None:
    oldest_version = upstream.OLDEST_VERSION if keeps_upstream else upstream.OLDEST_REPLACED_VERSION
    kubelet_machines = {
        machine_survey.machine.name for machine_survey in surveys if "kubelet" in machine_survey.programs
    }
    for name, node in by_name.items():
        if name not in kubelet_machines:
            text = "no machine of this node's name runs kubelet.service; start it, or delete the Node"
            findings.blockers.add(text, name)
        elif not verify.node_info(node).ready:
            findings.blockers.add("the node is not Ready; repair or remove it first", name)
    for machine_survey in surveys:
        name = machine_survey.machine.name
        if (
            0
            < len(machine_survey.programs.keys() & set(upstream.CONTROL_PLANE))
            < len(upstream.CONTROL_PLANE)
        ):
            text = f"{machines.MANIFESTS} has only a part of the control plane; put the other manifests back"
            findings.blockers.add(text, name)
        for component, component_info in machine_survey.programs.items():
            minor = software.parse_version(component_info.version)[:2]
            if component != "etcd" and not oldest_version <= minor <= _SUPPORTED_MINOR_VERSION:
                can_keep = upstream.OLDEST_VERSION <= minor < oldest_version
                findings.blockers.add(
                    f"{component} has version {component_info.version or 'unknown'}, and only "
                    f"1.{oldest_version[1]} to 1.{_SUPPORTED_MINOR_VERSION[1]} can be adopted; "
                    f"upgrade the cluster{', or pass --keep-upstream' if can_keep else ''}",
                    name,
                )
        if machine_survey.has_renewal_timer:
            text = f"{machines.RENEWAL_TIMER} would run kubeadm on KubeForge's certificates; disable it"
            findings.notes.add(text, name)
        if machine_survey.has_kubelet_ip_filter:
            text = "kubelet.service is replaced; to keep its IPAddressDeny and IPAddressAllow, use a drop-in"
            findings.notes.add(text, name)
        for manifest in machine_survey.static_pods:
            if re.match(r"(etcd|kube-(apiserver|controller-manager|scheduler))\b", manifest):
                findings.blockers.add(
                    f"the kubelet would start {machines.MANIFESTS}/{manifest}; move it away", name
                )
            else:
                findings.notes.add(f"the static pod in {manifest} stays, and restarts once", name)


def _check_etcd_on_workers(
    surveys: Sequence[machines.Survey], by_name: dict[str, meta.Object], findings: Findings
) -> None:
    """An etcd machine gets a key for all data, so a worker's own word is not enough.

    A machine that claims to run the control plane has to show the service account key.
    """
    servers = [
        survey.programs[control_plane.API] for survey in surveys if control_plane.API in survey.programs
    ]
    endpoints = ",".join(value for server in servers for value in server.flags.get("etcd-servers", ()))
    for survey in surveys:
        machine, programs = survey.machine, survey.programs
        is_worker = machine.name in by_name and control_plane.API not in programs
        if (
            is_worker
            and "etcd" in programs
            and f"//{families.bracket_ipv6(machine.address)}:" not in endpoints
        ):
            text = (
                "this worker runs an etcd whose address is not in the API server's --etcd-servers; add the "
                "address if it is a member, and otherwise stop that etcd"
            )
            findings.blockers.add(text, machine.name)


def _check_api_objects(cluster: objects.Objects, findings: Findings) -> None:
    for resource in cluster.unserved:
        findings.blockers.add(f"KubeForge does not serve {resource}; stop using it, and turn it off")
    for volume_type in sorted(cluster.volumes.keys() - _SUPPORTED_VOLUME_TYPES):
        findings.blockers.add(
            f"{cluster.volumes[volume_type]} has an in-tree {volume_type} volume; move it to a CSI driver"
        )


def _derive_api_settings(
    servers: Sequence[machines.Survey], cluster: objects.Objects, findings: Findings
) -> dict[str, Any]:
    first_api_server = servers[0].programs[control_plane.API]
    endpoint = cluster.kubeadm.get("controlPlaneEndpoint") or families.bracket_ipv6(
        first_api_server.flag_value("advertise-address")
    )
    url = urllib.parse.urlsplit(f"//{endpoint}")
    if machines.is_loopback(url.hostname):
        # Each node has its own proxy there, but the admin host and machines that join later have none.
        findings.notes.add(f"the controlPlaneEndpoint {endpoint} is a proxy on each node, which is not used")
        url = urllib.parse.urlsplit(
            f"//{families.bracket_ipv6(first_api_server.flag_value('advertise-address'))}"
        )
    for server in servers:
        api_address = server.programs[control_plane.API].flag_value("advertise-address")
        if api_address != server.machine.address:
            text = (
                f"the API server advertises {api_address}, which is not the node's InternalIP; set the "
                f"kubelet's --node-ip to it, or --advertise-address to {server.machine.address}"
            )
            findings.blockers.add(text, server.machine.name)
    if len(servers) > 1 and url.hostname in {server.machine.address for server in servers}:
        findings.notes.add(
            f"all components will use {url.hostname}, which is a single machine, and no proxy on localhost; "
            "for high availability, replace api.host with api.vip after the adoption"
        )
    names = {name for server in servers for name in keys.api_server_sans(server.programs[control_plane.API])}
    port = url.port or int(first_api_server.flag_value("secure-port", "6443"))
    return {"host": url.hostname, "port": port, "extra_sans": sorted(names)}


def _render_inventory(
    surveys: Sequence[machines.Survey],
    by_name: dict[str, meta.Object],
    settings: dict[str, Any],
    kubelets: dict[str, dict[str, Any]],
) -> str:
    groups: dict[str, dict[str, Any]] = {"control_plane": {}, "workers": {}, "etcd": {}}
    # A host's settings are merged with these, so every machine must have them.
    first, *others = kubelets.values()
    common_settings = {
        name: value for name, value in first.items() if all(other.get(name) == value for other in others)
    }
    for machine_survey in surveys:
        machine, node = machine_survey.machine, by_name.get(machine_survey.machine.name)
        host = {
            key: value
            for key, value in machine.variables.items()
            if key.startswith("ansible_") and key not in connection.SECRETS
        }
        host["kubeforge_address"] = ",".join(internal_addresses(node)) if node else machine.address
        if kubelets.get(machine.name, common_settings) != common_settings:
            own = kubelets[machine.name]
            host["kubelet"] = {name: value for name, value in own.items() if name not in common_settings}
        if node:
            groups["control_plane" if control_plane.API in machine_survey.programs else "workers"][
                machine.name
            ] = host
        if "etcd" in machine_survey.programs:
            groups["etcd"][machine.name] = {} if node else host
    if groups["etcd"].keys() == groups["control_plane"].keys():
        del groups["etcd"]
    children = {group: {"hosts": hosts} for group, hosts in groups.items() if hosts}
    content = {"all": {"vars": {"kubeforge": settings, "kubelet": common_settings}, "children": children}}
    header = "# Written by `kubeforge adopt --plan`. See docs/adopt.md for what you can change, and when.\n"
    # The machines have chosen this text, and a template could run a program on the admin host.
    return header + yaml.safe_dump(escape_templates(msgspec.to_builtins(content)), sort_keys=False, width=110)


def unsafe_inventory_differences(
    user_inventory: model.Inventory, derived: model.Inventory, etcd_version: str
) -> Iterator[str]:
    """Yield where the user's inventory departs from the running cluster in a way that is unsafe."""
    for setting in _IMMUTABLE_SETTINGS:
        wanted, actual = (operator.attrgetter(setting)(item.settings) for item in (user_inventory, derived))
        if setting in _OFF_UNTIL_FINISH:
            wanted, actual = wanted or "none", actual or "none"
        if wanted != actual:
            value = json.dumps(actual, default=str)
            yield f"the setting {setting} must stay as it was read until --finish; set it to {value}"
    yield from _upstream_differences(user_inventory.settings.upstream, derived.settings.upstream)
    for component, flag in (
        (control_plane.API, "encryption-provider-config"),
        (control_plane.API, "etcd-prefix"),
    ):
        if (
            len(
                {
                    candidate.settings.component_flags.get(component, {}).get(flag)
                    for candidate in (user_inventory, derived)
                }
            )
            > 1
        ):
            original_value = derived.settings.component_flags.get(component, {}).get(flag)
            remedy = f"set it to {original_value}" if original_value else "remove it"
            yield f"{component} --{flag} must stay as it was read until --finish; {remedy}"
    for group in model.GROUPS:
        declared_machines, actual_machines = (
            {f"{machine.name} ({machine.address})" for machine in getattr(candidate, group)}
            for candidate in (user_inventory, derived)
        )
        if declared_machines != actual_machines:
            names = ", ".join(sorted(actual_machines)) or "no machines"
            yield f"the group {group} differs from the cluster; list exactly: {names}"
    yield from _etcd_version_problems(user_inventory.settings.software.versions.etcd, etcd_version)


def _upstream_differences(
    configured: upstream.UpstreamSettings, derived: upstream.UpstreamSettings
) -> Iterator[str]:
    """An adoption either replaces all components with ours, or keeps all of them in their minor version."""
    if not derived.version:
        if configured != derived:
            yield "the setting upstream needs a version and components: [all] until --finish; or remove it"
        return
    if software.parse_version(configured.version)[:2] != software.parse_version(derived.version)[:2]:
        yield f"upstream.version must keep its minor version until --finish; set it to {derived.version}"
    if "all" not in configured.components or configured.machines:
        yield "upstream.components must be [all], without upstream.machines, until --finish"


def _etcd_version_problems(configured_version: str, running_version: str) -> Iterator[str]:
    minor, supported_versions = software.parse_version(running_version)[:2], software.etcd_versions()
    if not running_version:
        return  # Another blocker says that etcd was not found.
    if minor not in supported_versions:
        remedy = "upgrade etcd" if minor < min(supported_versions) else "use a newer KubeForge"
        oldest_version, newest_version = (
            ".".join(map(str, version)) for version in (min(supported_versions), max(supported_versions))
        )
        yield (
            f"the cluster has etcd {running_version}, and KubeForge "
            f"supports {oldest_version} to {newest_version}; {remedy}"
        )
    elif (
        software.parse_version(running_version) > software.parse_version(configured_version)
        or minor != software.parse_version(configured_version)[:2]
    ):
        is_newer = software.parse_version(running_version) > software.parse_version(configured_version)
        reason = "is older than the cluster's" if is_newer else "would make --undo impossible from"
        version = max(running_version, supported_versions[minor], key=software.parse_version)
        remedy = f"set software.versions.etcd to {version}"
        if version != supported_versions[minor]:
            remedy += (
                f", and software.checksums.etcd-{version}-amd64 (or arm64) from its release's SHA256SUMS"
            )
        yield f"etcd {configured_version} {reason} {running_version}; {remedy}"
