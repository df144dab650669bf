"""Derives from an inventory how the components would run, as far as it matters to a rehearsal.

The flags mirror `roles/kube_apiserver/vars/main.yml` and `roles/kube_controller_manager/vars/main.yml`.
"""

from collections.abc import Sequence

from control_plane.lib import rehearsal_protocol as protocol
from control_plane.lib.datastore_files import snapshot
from kubeforge import errors
from kubeforge.backups import datastore
from kubeforge.config import families, kubelets
from kubeforge.inventory import model
from kubeforge.objects import node_labeling
from kubeforge.rehearsal import runner
from kubeforge.remote_state import machines as remote
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_PKI = "/etc/kubernetes/pki"


def rehearsal_for_cluster(inventory: model.Inventory, state: states.ClusterState) -> runner.Rehearsal:
    """Return the rehearsal of a KubeForge cluster. The inventory must have the machines' connections.

    Raises: errors.MachineError if a custom encryption configuration cannot be read.
    """
    if inventory.settings.datastore == "sqlite":
        source = snapshot.Source(sqlite=datastore.DATA_DIRECTORIES["sqlite"][0])
    else:
        source = snapshot.Source(
            endpoints=tuple(
                f"https://{families.bracket_ipv6(member.address)}:2379" for member in inventory.etcd
            ),
            ca=f"{_PKI}/etcd/ca.crt",
            certificate=f"{_PKI}/apiserver-etcd-client.crt",
            key=f"{_PKI}/apiserver-etcd-client.key",
        )
    return build_rehearsal(
        inventory,
        [(machine, source) for machine in inventory.control_plane],
        root_ca=(state.pki_dir / "ca.crt").read_bytes(),
        encryption_config=_encryption_config(inventory, state),
        adoption=False,
    )


def _encryption_config(inventory: model.Inventory, state: states.ClusterState) -> bytes:
    path = inventory.settings.component_flags.get("kube-apiserver", {}).get("encryption-provider-config")
    if not path:
        return state.encryption_config_file.read_bytes() if state.encryption_config_file.exists() else b""
    problems = []
    for machine in inventory.control_plane:
        try:
            with ssh.connect(machine, state.known_hosts) as client:
                return remote.as_root(client, machine, t"cat -- {path}").encode()
        except ssh.Unreachable as error:
            problems.append(str(error))
    raise errors.MachineError(problems, hint=f"the rehearsal needs the keys in {path}")


def build_rehearsal(
    inventory: model.Inventory,
    sources: Sequence[tuple[model.Machine, snapshot.Source]],
    *,
    root_ca: bytes,
    encryption_config: bytes,
    adoption: bool,
) -> runner.Rehearsal:
    """Return the rehearsal of the components that the inventory describes."""
    settings, flags = inventory.settings, _component_flags_for(inventory)
    not_rehearsed = []
    custom_scheduler = bool(
        settings.scheduler.plugins
        or settings.scheduler.config.get("extenders")
        or "config" in flags["kube-scheduler"]
    )
    if custom_scheduler:
        not_rehearsed.append("the scheduler, because it has plugins, extenders or its own configuration file")
    if "admission-control-config-file" in flags["kube-apiserver"]:
        not_rehearsed.append("the admission configuration file")
    if inventory.cloud_provider:
        not_rehearsed.append("the cloud controller manager")
    if settings.upstream.components or any(settings.upstream.machines.values()):
        not_rehearsed.append("upstream's binaries; KubeForge's components ran instead")
    request = protocol.Request(
        root_ca=root_ca,
        adoption=adoption,
        encryption_config=encryption_config,
        flags=flags,
        scheduler_config=None if custom_scheduler else settings.scheduler.config,
        unsafe_sysctls={machine.name: _unsafe_sysctls(inventory, machine) for machine in inventory.cluster},
        # Upstream's kubelet starts again if an adoption is undone, or if one of its steps is reverted.
        nodes_keeping_pods=frozenset(
            machine.name
            for machine in inventory.cluster
            if not adoption and not node_labeling.admits_pods_again(inventory, machine)
        ),
    )
    return runner.Rehearsal(request=request, sources=tuple(sources), not_rehearsed=tuple(not_rehearsed))


def _unsafe_sysctls(inventory: model.Inventory, machine: model.Machine) -> list[str]:
    flag = inventory.settings.component_flags.get("kubelet", {}).get("allowed-unsafe-sysctls")
    if flag is not None:
        return flag.split(",")
    return list(kubelets.configuration_overrides(machine.kubelet).get("allowedUnsafeSysctls") or ())


def _component_flags_for(inventory: model.Inventory) -> dict[str, dict[str, str]]:
    settings = inventory.settings
    gates = ",".join(
        f"{name}={str(is_enabled).lower()}" for name, is_enabled in sorted(settings.feature_gates.items())
    )
    masks = {4: settings.node_cidr_mask_size, 6: settings.node_cidr_mask_size_ipv6}
    suffixes = {version: f"-ipv{version}" * bool(settings.pod_cidr.second) for version in masks}
    gateway_mode = "load-balancer" if inventory.has_service_addresses else "nodes"
    defaults = {
        "kube-apiserver": {
            "enable-admission-plugins": "NodeRestriction",
            "runtime-config": (
                "scheduling.k8s.io/v1beta1=true" if settings.feature_gates.get("GenericWorkload") else ""
            ),
            "service-cluster-ip-range": str(settings.service_cidr),
            "service-node-port-range": settings.node_port_range,
        },
        "kube-controller-manager": {
            "allocate-node-cidrs": "true",
            "cluster-cidr": str(settings.pod_cidr),
            "cluster-name": settings.name,
            "controllers": "*,bootstrapsigner,tokencleaner",
            "gateway": gateway_mode if settings.gateway.enabled else "",
            "service-cluster-ip-range": str(settings.service_cidr),
            "use-service-account-credentials": "true",
            **{
                f"node-cidr-mask-size{suffixes[version]}": str(masks[version])
                for version in settings.pod_cidr.ip_versions
            },
        },
        "kube-scheduler": {},
    }
    result = {
        component: {"feature-gates": gates, **flags, **settings.component_flags.get(component, {})}
        for component, flags in defaults.items()
    }
    api_flags, manager_flags = result["kube-apiserver"], result["kube-controller-manager"]
    if settings.denies_all_external_ips:
        plugins = (*api_flags["enable-admission-plugins"].split(","), "DenyServiceExternalIPs")
        api_flags["enable-admission-plugins"] = ",".join(dict.fromkeys(filter(None, plugins)))
    if not settings.clean_up_legacy_tokens and "legacy-service" not in manager_flags["controllers"]:
        manager_flags["controllers"] += ",-legacy-serviceaccount-token-cleaner-controller"
    return result
