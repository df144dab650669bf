"""Checks that machines meet the requirements of their roles, with one line for each error. No I/O."""

from collections.abc import Iterator, Mapping

import msgspec

from kubeforge.config import kubelets, network_plugins
from kubeforge.config.software import parse_version
from kubeforge.inventory import members, model, moved_ports
from kubeforge.inventory.features import table as features
from kubeforge.preflight import (
    cidr_overlaps,
    facts,
    host_programs,
    immutable_settings,
    missing_mounts,
    moved_data,
    ownership,
    pod_requirements,
    port_conflicts,
    runtime_paths,
    second_addresses,
    selinux,
    sudo,
    supported_systems,
    symlinks,
)
from kubeforge.software import downgrades
from kubeforge.state import identity

MIB = 1024 * 1024
GIB = 1024 * MIB
ARCHITECTURES = ("x86_64", "aarch64")
MIN_MEMORY = {"control_plane": 900 * MIB, "etcd": 450 * MIB, "workers": 450 * MIB, "load_balancer": 200 * MIB}
MIN_DISK = {"control_plane": 3 * GIB, "etcd": 2 * GIB, "workers": 2 * GIB, "load_balancer": GIB // 2}
CGROUPS = ("cpu", "memory", "pids")
"""Controllers that pods' limits need; the kernel of Raspberry Pi OS starts without `memory`."""
MOUNTS = {
    "/var/lib/etcd": ("etcd", GIB),
    "/var/lib/containerd": ("workers", GIB),
    "/var/lib/kubelet": ("workers", GIB // 8),
}
"""Directories that may be separate file systems, with the role that fills each and the space it needs."""
_EVICTION_SIGNALS = {"/var/lib/kubelet": "nodefs.available", "/var/lib/containerd": "imagefs.available"}
"""The kubelet's eviction signal for each directory."""
_UNINSTALL_COMMANDS = {
    "kubeadm": "kubeadm reset",
    "k3s": "k3s-uninstall.sh or k3s-agent-uninstall.sh",
    "RKE2": "rke2-uninstall.sh",
    "MicroK8s": "snap remove --purge microk8s",
    "k0s": "k0s reset",
}
CLOCK_TOLERANCE = 60
"""The maximum clock skew in seconds. Certificates and etcd leases tolerate little more."""


def problems(
    inventory: model.Inventory,
    facts_by_name: Mapping[str, facts.Facts],
    fingerprint: identity.Fingerprint = identity.EMPTY_FINGERPRINT,
    *,
    is_adopted: bool = False,
) -> list[str]:
    """Return every error in the machines' facts. `fingerprint` identifies this cluster's machines."""
    lines: list[str] = []
    for machine in inventory.machines:
        if machine.name in facts_by_name:
            machine_facts = facts_by_name[machine.name]
            ownership_error = ownership.ownership_problem(machine_facts, fingerprint)
            checks = (
                [ownership_error] if ownership_error else _machine_problems(inventory, machine, machine_facts)
            )
            lines += [f"{machine.name}: {text}" for text in checks]
            if not ownership_error:
                is_member = ownership.belongs_to_cluster(machine_facts, fingerprint)
                extra_problems = (
                    immutable_settings.find_problems(inventory, machine_facts)
                    if is_member
                    else _new_machine_problems(inventory, machine, machine_facts)
                )
                lines += [f"{machine.name}: {text}" for text in extra_problems]
                moved = moved_data.find_problems(machine, machine_facts.moved_data) if is_member else ()
                lines += [f"{machine.name}: {text}" for text in moved]
                unmounted = missing_mounts.find_problems(machine_facts.missing_mounts)
                lines += [f"{machine.name}: {text}" for text in unmounted]
                lines += _taken_unit_names(inventory, machine, machine_facts)
                if is_adopted and machine_facts.uses_base_tree:
                    lines.append(
                        f"{machine.name}: an adoption needs the packages of a supported Debian or Ubuntu "
                        "release; software.system_packages can be bundled once it is finished"
                    )
    return lines + _errors_and_warnings(inventory, facts_by_name, fingerprint, is_adopted)[0]


def _taken_unit_names(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> list[str]:
    return [
        f"{machine.name}: /etc/systemd/system/{unit}.service was not written by KubeForge, which needs that "
        f"name for the feature {feature.name}; rename that unit, or turn the feature off"
        for feature in features.STOPPED_IN_WAVES
        for unit in feature.units
        if unit in machine_facts.other_units and feature.runs(inventory, machine)
    ]


def warnings(
    inventory: model.Inventory,
    facts_by_name: Mapping[str, facts.Facts],
    fingerprint: identity.Fingerprint = identity.EMPTY_FINGERPRINT,
) -> list[str]:
    """Return what may not work on the machines, but does not stop `up`."""
    return _errors_and_warnings(inventory, facts_by_name, fingerprint, is_adopted=False)[1]


def _errors_and_warnings(
    inventory: model.Inventory,
    facts_by_name: Mapping[str, facts.Facts],
    fingerprint: identity.Fingerprint,
    is_adopted: bool,
) -> tuple[list[str], list[str]]:
    """Run the checks that only warn about what is already installed, so that it can still be managed."""
    facts_by_name = {
        name: machine_facts
        for name, machine_facts in facts_by_name.items()
        if not ownership.ownership_problem(machine_facts, fingerprint)
    }
    member_names = {
        name
        for name, machine_facts in facts_by_name.items()
        if ownership.belongs_to_cluster(machine_facts, fingerprint)
    }
    # A cluster that has a CA may be restored onto new machines, and keeps its CIDRs then too.
    is_installed = is_adopted or bool(member_names or fingerprint.authorities)
    errors, notes = cidr_overlaps.find(inventory, facts_by_name, is_installed=is_installed)
    notes += immutable_settings.mask_size_warnings(inventory, facts_by_name)
    # The VPN between nodes that already run may know the pod CIDRs.
    is_working = is_adopted or sum(machine.name in member_names for machine in inventory.cluster) > 1
    for machine in inventory.machines:
        if (machine_facts := facts_by_name.get(machine.name)) is None:
            continue
        is_member = machine.name in member_names
        keeps_mtu = (is_member or is_adopted) and pod_requirements.runs_with_mtu(inventory, machine_facts)
        for text in pod_requirements.file_system_problems(inventory, machine, machine_facts):
            (notes if is_member else errors).append(f"{machine.name}: {text}")
        for text in symlinks.find_problems(
            inventory, machine, machine_facts.hidden_paths, machine_facts.uses_base_tree
        ):
            (notes if is_member else errors).append(f"{machine.name}: {text}")
        for text in selinux.find_problems(machine_facts.selinux_enforcement):
            (notes if is_member else errors).append(f"{machine.name}: {text}")
        for text in pod_requirements.mtu_problems(inventory, machine, machine_facts):
            (notes if keeps_mtu else errors).append(f"{machine.name}: {text}")
        for text in pod_requirements.routing_problems(inventory, machine, machine_facts):
            (notes if is_working else errors).append(f"{machine.name}: {text}")
        for text in pod_requirements.search_domain_problems(inventory, machine, machine_facts):
            (notes if inventory.derived.is_held_back or is_adopted else errors).append(
                f"{machine.name}: {text}"
            )
        notes += [f"{machine.name}: {text}" for text in _system_warnings(machine_facts)]
        own_version = downgrades.own_containerd(inventory.settings.software, machine_facts.programs)
        if own_version and machine.is_node and not inventory.settings.container_runtime.endpoint:
            wanted = inventory.settings.software.versions.containerd
            notes.append(
                f"{machine.name}: it keeps its own containerd {own_version}, which is newer than {wanted}"
            )
    return errors, notes


def _system_warnings(machine_facts: facts.Facts) -> Iterator[str]:
    if machine_facts.uses_base_tree:
        yield from host_programs.find_warnings(machine_facts.provides)
        return
    if machine_facts.is_debian_like and not machine_facts.is_supported:
        yield f"KubeForge has not been tested on {machine_facts.os} {machine_facts.os_version}"


def _machine_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    if machine_facts.sudo_requires_tty:
        yield f"sudo requires a terminal, which KubeForge does not use; {sudo.requiretty_remedy(machine)}"
    elif (
        machine_facts.uid != 0
        and not machine_facts.sudo
        and not machine.variables.get("ansible_become_password")
    ):
        yield (
            f"user {machine.ssh_user} is not root and cannot become root without a password; "
            "add -K to enter the sudo password, use ansible_user: root, or allow passwordless sudo"
        )
    yield from _system_problems(inventory, machine, machine_facts)
    if machine_facts.arch not in ARCHITECTURES:
        yield f"CPU {machine_facts.arch} is not supported; use {' or '.join(ARCHITECTURES)}"
    if machine_facts.lacks_x86_64_v2 and machine in inventory.control_plane:
        yield (
            "its CPU lacks the x86-64-v2 instructions, which the control plane needs; give the VM the CPU "
            "type host or x86-64-v2-AES instead of kvm64 or qemu64, and power it off and on"
        )
    if not machine_facts.systemd:
        yield "systemd is not running as process 1; KubeForge's services are systemd units"
    roles = roles_of(inventory, machine)
    memory = max(MIN_MEMORY[role] for role in roles)
    if machine_facts.memory < memory:
        yield f"it has {machine_facts.memory // MIB} MiB of memory, but needs {memory // MIB} MiB; add memory"
    disk = max(MIN_DISK[role] for role in roles)
    if machine_facts.disk < disk:
        yield (
            f"{machine_facts.disk // MIB} MiB free in /var/lib, "
            f"but {disk // MIB} MiB are needed; free some space"
        )
    for path, free_space in machine_facts.mounts.items():
        role, minimum = MOUNTS.get(path, ("", 0))
        if free_space < minimum and (role in roles or (role == "workers" and machine in inventory.cluster)):
            yield (
                f"{free_space // MIB} MiB free in {path}, but "
                f"{minimum // MIB} MiB are needed; free some space"
            )
    missing_cgroups = [name for name in CGROUPS if name not in machine_facts.cgroups]
    if machine in inventory.cluster and missing_cgroups:
        yield (
            f"the kernel runs without the cgroup controller {' and '.join(missing_cgroups)}; boot it with "
            f"cgroup_enable={','.join(missing_cgroups)} (on a Raspberry Pi in /boot/firmware/cmdline.txt)"
        )
    if machine_facts.nftables_error and machine in inventory.cluster and _needs_nftables(inventory):
        yield (
            f"nftables does not work ({machine_facts.nftables_error}); reboot if the kernel was updated, "
            "or install the kernel's netfilter modules"
        )
    if abs(machine_facts.clock_offset) > CLOCK_TOLERANCE:
        yield (
            f"its clock is {abs(machine_facts.clock_offset):.0f} s "
            "off from this computer's; start an NTP service"
        )
    if machine_facts.addresses and machine.address not in machine_facts.addresses:
        yield (
            f"no interface has the address {machine.address}; set kubeforge_address to the address "
            "at which the other machines reach it"
        )
    runs_containerd = machine in inventory.cluster and not inventory.settings.container_runtime.endpoint
    for name, is_used in (
        ("etcd", "etcd" in roles and machine_facts.has_etcd_data),
        ("containerd", runs_containerd),
    ):
        if is_used and name in machine_facts.programs:
            yield from downgrades.downgrade_errors(
                inventory.settings.software, name, machine_facts.programs[name]
            )
    yield from runtime_paths.find_problems(inventory, machine, machine_facts)
    yield from _dual_stack_problems(inventory, machine, machine_facts)
    yield from dict.fromkeys(
        port_conflicts.describe_port_conflicts(
            port_conflicts.required_bindings(inventory, machine), machine_facts.listeners
        )
    )


def _can_use_own_packages(inventory: model.Inventory, machine_facts: facts.Facts) -> bool:
    return machine_facts.has_apt and (machine_facts.is_supported or inventory.settings.allow_untested_os)


def with_package_choice(inventory: model.Inventory, machine_facts: facts.Facts) -> facts.Facts:
    """Return the facts with the decision between the distribution's packages and the bundled ones."""
    choice = inventory.settings.software.system_packages
    is_bundled = choice == "bundled" or (
        choice == "auto" and not _can_use_own_packages(inventory, machine_facts)
    )
    return msgspec.structs.replace(machine_facts, uses_base_tree=is_bundled)


def _system_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    system = f"{machine_facts.os or 'an unknown system'} {machine_facts.os_version}".strip()
    system += " without apt" if machine_facts.is_debian_like and not machine_facts.has_apt else ""
    override = ", or set allow_untested_os: true to try its packages anyway" if machine_facts.has_apt else ""
    has_own_packages = _can_use_own_packages(inventory, machine_facts)
    if machine_facts.uses_base_tree:
        needs_software = machine in inventory.cluster or machine in inventory.etcd
        if needs_software and not has_own_packages and inventory.settings.software.source != "upstream":
            yield (
                f"{system} is not supported as a source of etcd, containerd and the CNI plugins; "
                f"set software.source: upstream{override}"
            )
        yield from host_programs.find_problems(inventory, machine, machine_facts.provides)
    elif not has_own_packages:
        supported = ", ".join(f"{name} {version}" for name, version in supported_systems.RELEASES)
        yield (
            f"{system} is not supported with its own packages; use {supported}, "
            f"set software.system_packages: auto{override}"
        )
    elif machine_facts.lacks_python:
        yield (
            "/usr/bin/python3 is missing or incomplete; set software.system_packages: bundled, "
            "or install it with: apt-get install python3"
        )
    elif () < parse_version(machine_facts.system_python) < supported_systems.OLDEST_PYTHON:
        yield f"its Python {machine_facts.system_python} is too old; set software.system_packages: bundled"


def _needs_nftables(inventory: model.Inventory) -> bool:
    settings = inventory.settings
    return not network_plugins.is_third_party(settings) or (
        settings.kube_proxy and settings.proxy_mode != "iptables"
    )


def with_second_addresses(
    inventory: model.Inventory,
    facts_by_name: Mapping[str, facts.Facts],
    recorded: Mapping[str, members.Member] | None = None,
) -> model.Inventory:
    """Return the inventory with each machine's secondary address, if the cluster is dual-stack."""
    if inventory.settings.pod_cidr.second is None:
        return inventory
    machines = tuple(
        msgspec.structs.replace(
            machine, second=second_addresses.choose(machine, facts_by_name[machine.name], recorded or {})
        )
        for machine in inventory.machines
    )
    return msgspec.structs.replace(inventory, machines=machines)


def _dual_stack_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    """Check the secondary address, which dual-stack needs for direct routes and Service announcements."""
    if machine.second and machine_facts.addresses and machine.second not in machine_facts.addresses:
        yield f"no interface has the address {machine.second}; correct kubeforge_address"
    settings = inventory.settings
    secondary_cidr = settings.pod_cidr.second
    if (
        secondary_cidr is None
        or machine not in inventory.cluster
        or machine.second
        or machine.address in machine_facts.beside
    ):
        return
    if settings.network.mode == "routes":
        yield (
            f"the interface of {machine.address} has no IPv{secondary_cidr.version} address, which other "
            "machines need to reach its pods; add one, or set network.mode: vxlan"
        )
    elif not settings.network.bgp.announces_load_balancers and settings.metal_load_balancer.has_ip_family(
        secondary_cidr.version
    ):
        yield (
            f"the interface of {machine.address} has no IPv{secondary_cidr.version} address, which "
            "keepalived needs to announce metal_load_balancer addresses; add one, or remove the "
            f"IPv{secondary_cidr.version} addresses from that setting"
        )


def _new_machine_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    """Check a new machine for conflicting software and data, which KubeForge never removes."""
    for software in machine_facts.foreign:
        yield (
            f"{software.what} is or was installed here: {software.path}; uninstall it first "
            f"({_UNINSTALL_COMMANDS.get(software.what, 'with its own tools')}), or use another machine"
        )
    if machine in inventory.cluster:
        yield from _disk_pressure_problems(inventory, machine, machine_facts)
    if machine in inventory.control_plane and (problem := moved_ports.api_server_port_problem(inventory)):
        yield problem
    roles = roles_of(inventory, machine)
    runs_program = {"etcd": "etcd" in roles, "haproxy": "load_balancer" in roles}
    runs_program["keepalived"] = runs_program["haproxy"] and inventory.has_virtual_ip
    for setting in machine_facts.settings:
        if runs_program.get(setting.what):
            yield (
                f"{setting.path} belongs to an existing {setting.what}, and KubeForge needs to run "
                "its own; use another machine, or move it away if it is unused"
            )
    if (
        machine in inventory.cluster
        and not immutable_settings.changes_plugin(inventory)
        and network_plugins.is_shadowed_by_cni_config(inventory.settings, machine_facts.network)
    ):
        yield (
            f"/etc/cni/net.d/{machine_facts.network} would put pods on a different network than the "
            "cluster's; move it away if it is unused"
        )
    memory = max(MIN_MEMORY[role] for role in roles) // 2
    if machine_facts.memory_free and machine_facts.memory_free < memory:
        yield (
            f"{machine_facts.memory_free // MIB} MiB of its memory are free, but {memory // MIB} MiB are "
            "needed; stop other programs"
        )


def _disk_pressure_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    is_local = inventory.settings.provider == "local"
    minimum = max(
        (
            kubelets.min_free_disk_bytes(machine.kubelet, signal, machine_facts.disk_size, is_local=is_local)
            for path, signal in _EVICTION_SIGNALS.items()
            if path not in machine_facts.mounts
        ),
        default=0,
    )
    if machine_facts.disk < minimum:
        yield (
            f"{machine_facts.disk / GIB:.0f} of "
            f"{machine_facts.disk_size / GIB:.0f} GiB are free in /var/lib, and the "
            f"kubelet rejects pods below {minimum / GIB:.0f} GiB; free some space, or set kubelet: "
            "eviction_hard"
        )


def roles_of(inventory: model.Inventory, machine: model.Machine) -> tuple[str, ...]:
    """Return a machine's roles, including stacked ones."""
    machines_by_role = {
        "control_plane": inventory.control_plane,
        "etcd": inventory.etcd,
        "workers": inventory.workers,
        "load_balancer": inventory.load_balancer,
    }
    return tuple(role for role, machines in machines_by_role.items() if machine in machines) or ("workers",)


def listening_ports(inventory: model.Inventory, machine: model.Machine) -> dict[int, str]:
    """Return the TCP ports that a machine's services will listen on, with their units."""
    return {binding.port: binding.unit for binding in port_conflicts.required_bindings(inventory, machine)}
