"""Decides whether `rollback` returns to the previous version of upstream's binaries.

A machine keeps the binary that was running when a new one was installed, so a rollback needs no download, and
works from any admin host.
"""

from collections.abc import Iterable, Mapping

import msgspec

from kubeforge import errors, fan_out
from kubeforge.config import software, upstream
from kubeforge.inventory import connection, model
from kubeforge.inventory import upstream as selection
from kubeforge.preflight import facts
from kubeforge.rollout import api_usage, upgrade
from kubeforge.software import installed, packages
from kubeforge.software import selection as stage
from kubeforge.software.bundle import release
from kubeforge.ssh import client as ssh
from kubeforge.state import identity
from kubeforge.state import local as states

_SCRIPT = rt"""
for name in {upstream.COMPONENTS}; do
  for path in {packages.ROOT}/$name-[0-9]*/$name; do [ -x "$path" ] && echo "kept=$name $path"; done
  sed -n "s/^ExecStart=\([^ ]*\).*/former=$name \1/p" \
    /opt/kubeforge/releases/*/files/etc/systemd/system/$name.service 2>/dev/null
done
true
"""


class Binaries(msgspec.Struct, frozen=True):
    """A machine's binaries by component: all that it has `kept`, and those of its `former` release."""

    kept: dict[str, list[installed.Program]] = {}
    former: dict[str, installed.Program] = {}


class Rollback(msgspec.Struct, frozen=True, kw_only=True):
    """A planned rollback from the Kubernetes version `now` to `to`, with the machines' own `packages`."""

    now: str
    to: str
    packages: stage.PackagesByMachine


def parse_binaries(lines: Iterable[str]) -> Binaries:
    binaries = Binaries()
    for line in lines:
        key, _, value = line.partition("=")
        for name, program in installed.parse([f"program={value}"]).items():
            if key == "kept" and program.version:
                binaries.kept.setdefault(name, []).append(program)
            elif key == "former":
                binaries.former[name] = program
    return binaries


def find_rollback(
    inventory: model.Inventory, facts_by_machine: Mapping[str, facts.Facts], state: states.ClusterState
) -> Rollback | None:
    """Read the machines that run upstream's binaries, and return what `plan_rollback` decides.

    While a machine runs another release of KubeForge, only KubeForge itself can be rolled back.

    Raises: errors.MachineError, errors.StateError.
    """
    releases = upgrade.machine_releases(facts_by_machine, identity.cluster_fingerprint(state))
    if set(releases.values()) - {release.release_name()}:
        return None
    running = {name: machine_facts.programs for name, machine_facts in facts_by_machine.items()}
    machines = [
        machine for machine in inventory.cluster if installed.upstream_versions(running[machine.name])
    ]

    def read_binaries(machine: model.Machine) -> tuple[str, Binaries]:
        try:
            with ssh.connect(machine, state.known_hosts) as client:
                return machine.name, parse_binaries(ssh.run_as_root(client, machine, _SCRIPT).splitlines())
        except ssh.Unreachable as error:
            raise errors.MachineError([str(error)], hint="nothing was changed") from error

    binaries = fan_out.run(read_binaries, machines, limit=connection.parallel_connections(inventory))
    return plan_rollback(inventory, running, dict(binaries))


def plan_rollback(
    inventory: model.Inventory,
    running: Mapping[str, Mapping[str, installed.Program]],
    binaries: Mapping[str, Binaries],
) -> Rollback | None:
    """Return None if there is no older version, or if KubeForge itself was upgraded more recently. No I/O.

    Raises: errors.StateError if some machines lack the older version.
    """
    # If the last wave of a rollback was interrupted, all machines run the older version, but it is not done.
    versions = {
        (machine, name): max(version, programs[name].reverted_version, key=software.parse_version)
        for machine, programs in running.items()
        for name, version in installed.upstream_versions(programs).items()
    }
    # Workers decide the versions only if no other machine runs upstream's binaries.
    control_plane = {machine.name for machine in inventory.control_plane}
    deciding = {key: version for key, version in versions.items() if key[0] in control_plane} or versions
    now = max(deciding.values(), key=software.parse_version, default="")
    older_versions = [
        program.version
        for machine, name in deciding
        for program in binaries[machine].kept.get(name, ())
        if software.parse_version(program.version) < software.parse_version(now)
    ]
    former_versions = [
        (binaries[machine].former[name].version, version)
        for (machine, name), version in deciding.items()
        if name in binaries[machine].former
    ]
    if not older_versions or (
        former_versions and all(former == version for former, version in former_versions)
    ):
        return None
    target = max(older_versions, key=software.parse_version)
    kept_packages: stage.PackagesByMachine = {}
    for machine in inventory.cluster:
        for name in selection.upstream_components(inventory, machine):
            kept = binaries.get(machine.name, Binaries()).kept.get(name, ())
            candidates = (running[machine.name].get(name, installed.Program()), *kept)
            program = next((program for program in candidates if program.version == target), None)
            if program is None:
                raise errors.StateError(
                    f"{machine.name} has no {name} {target} to roll back to, because it never ran it",
                    hint=f"set upstream.version to {target}, provide its binaries, and run: kubeforge up",
                )
            kept_packages.setdefault(machine.name, {})[name] = packages.installed_package(
                name, target, program.directory
            )
    if {(machine, name) for machine, names in kept_packages.items() for name in names} != versions.keys():
        raise errors.StateError(
            "the inventory does not select the components that run upstream's binaries now",
            hint="put the previous upstream.components and upstream.machines back, and run the command again",
        )
    return Rollback(now=now, to=target, packages=kept_packages)


def describe_dropped_data(
    inventory: model.Inventory, state: states.ClusterState, rollback: Rollback
) -> list[str]:
    """Return what the older API servers would not serve, or would drop from objects."""
    now, target = (software.parse_version(version)[1] for version in (rollback.now, rollback.to))
    if now == target or not selection.uses_upstream(inventory, "kube-apiserver"):
        return []
    return api_usage.compatibility_findings(inventory, state, now, target) or [
        f"No object has a kind or field that Kubernetes 1.{target} does not know."
    ]


def with_version(inventory: model.Inventory, version: str) -> model.Inventory:
    """Return the inventory with another `upstream.version`."""
    replace = msgspec.structs.replace
    settings = replace(inventory.settings, upstream=replace(inventory.settings.upstream, version=version))
    return replace(inventory, settings=settings)
