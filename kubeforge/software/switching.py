"""Decides what a switch between our components and upstream's binaries changes and risks. No I/O."""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from kubeforge.config import software, upstream
from kubeforge.inventory import model
from kubeforge.inventory import upstream as selection
from kubeforge.software import installed, version_skew

type Layout = dict[tuple[str, str], str]
"""Upstream's version by machine and component, or "" for our service."""
_API, _CONTROLLERS = "kube-apiserver", "kube-controller-manager"


class VersionChange(msgspec.Struct, frozen=True):
    """A component on a machine that gets another version of upstream's, or our service, which has none."""

    machine: str
    component: str
    old: str
    new: str

    @property
    def minors(self) -> tuple[int, int]:
        return software.parse_version(self.old)[1], software.parse_version(self.new)[1]

    @property
    def is_upgrade(self) -> bool:
        return software.parse_version(self.old)[:2] < software.parse_version(self.new)[:2]

    def __str__(self) -> str:
        old, new = (f"upstream {version}" if version else "KubeForge" for version in (self.old, self.new))
        return f"switch {self.component} from {old} to {new}"


class Switch(msgspec.Struct, frozen=True, kw_only=True):
    """A planned switch between our components and upstream's, or between versions of upstream's.

    `changes` pairs a machine with a sentence. The user must confirm `risks`. `api_minors` has the API
    servers' old and new minor versions, where they differ. Each of `phases` must finish before the next one.
    """

    changes: tuple[tuple[str, str], ...] = ()
    risks: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    nodes_first: bool = False
    api_minors: tuple[tuple[int, int], ...] = ()
    phases: tuple[tuple[VersionChange, ...], ...] = ()

    @property
    def changes_minor_version(self) -> bool:
        return bool(self.api_minors or self.phases)

    @property
    def is_only_minor_change(self) -> bool:
        """Whether every change is to another minor version of upstream's binary."""
        return sum(map(len, self.phases)) == len(self.changes)


def plan_switch(
    inventory: model.Inventory,
    programs: Mapping[str, Mapping[str, installed.Program]],
    *,
    portable_containers: bool,
) -> Switch:
    """Compare the settings with the `programs` on each machine."""
    version = inventory.settings.upstream.version.removeprefix("v")
    new_versions = {
        (machine.name, name): version if name in selection.upstream_components(inventory, machine) else ""
        for machine in inventory.cluster
        for name in selection.components_on_machine(inventory, machine)
    }
    old_versions = {
        (machine, name): _starting_version(programs[machine][name], wanted)
        for (machine, name), wanted in new_versions.items()
        if name in programs[machine]
    }
    compared = (VersionChange(*key, old, new_versions[key]) for key, old in old_versions.items())
    changes = [change for change in compared if change.old != change.new]
    if not changes and (old_versions or not version):
        return Switch()

    def minor_of(version: str) -> int:
        return software.parse_version(version or inventory.settings.kubernetes_version)[1]

    def minor_versions(layout: Layout, component: str) -> set[int]:
        return {minor_of(version) for (_, name), version in layout.items() if name == component}

    old, new = minor_versions(old_versions, _API), minor_versions(new_versions, _API)
    risks = list(version_skew.apiserver_skew_risks(min(old | new), max(old | new)))
    for name in upstream.COMPONENTS[1:]:
        risks += version_skew.client_skew_risks(name, minor_versions(new_versions, name), new)
    if not old_versions:
        # A new cluster has no tokens to lose.
        return Switch(risks=(*risks, *_unavailable_features(inventory, new_versions, is_new=True)))
    minor_changes = [
        item for item in changes if item.old and item.new and minor_of(item.old) != minor_of(item.new)
    ]
    joining = {key: version for key, version in new_versions.items() if key not in old_versions}
    joining_names = sorted({machine for (machine, _), version in joining.items() if version})
    if problems := tuple(_minor_change_problems(minor_changes, joining_names)):
        return Switch(problems=problems)
    risks += _minor_change_risks(inventory, minor_changes)
    api_minors = {(minor_of(item.old), minor_of(item.new)) for item in changes if item.component == _API}
    known_losses = set(_unavailable_features(inventory, old_versions))
    risks += [
        lost_feature
        for lost_feature in _unavailable_features(inventory, new_versions)
        if lost_feature not in known_losses
    ]
    if not portable_containers and any(
        change.component in ("kubelet", _CONTROLLERS) and not change.old for change in changes
    ):
        risks.append(
            "This cluster was created by KubeForge 0.1. Upstream's kubelet restarts the containers "
            "that KubeForge 0.7.0 or earlier started, and its controllers replace the pods of "
            "older StatefulSets and DaemonSets whose template contains <, > or &. Both happen only once."
        )
    return Switch(
        changes=tuple((change.machine, str(change)) for change in changes),
        risks=tuple(risks),
        nodes_first=bool(old) and min(new) < min(old),
        api_minors=tuple(sorted((before, after) for before, after in api_minors if before != after)),
        phases=_order_by_skew_policy(minor_changes),
    )


def _starting_version(program: installed.Program, wanted: str) -> str:
    """A downgrade in an interrupted wave does not count as done, because the run begins by reverting it."""
    minor, reverted_minor = (software.parse_version(text)[:2] for text in (wanted, program.reverted_version))
    is_undone = bool(wanted) and program.version == wanted and reverted_minor > minor
    return program.reverted_version if is_undone else program.version


def _is_upgrade(changes: Sequence[VersionChange]) -> bool:
    return any(change.is_upgrade for change in changes)


def _order_by_skew_policy(changes: Sequence[VersionChange]) -> tuple[tuple[VersionChange, ...], ...]:
    """No client may be newer than an API server, so those go first in an upgrade and last in a downgrade."""
    servers = tuple(change for change in changes if change.component == _API)
    clients = tuple(change for change in changes if change.component != _API)
    return tuple(filter(None, (servers, clients) if _is_upgrade(changes) else (clients, servers)))


def _minor_change_problems(changes: Sequence[VersionChange], joining_names: Sequence[str]) -> Iterator[str]:
    for minors in sorted({change.minors for change in changes}):
        affected = [change for change in changes if change.minors == minors]
        components = dict.fromkeys(change.component for change in affected)
        if problem := version_skew.skipped_version_problem(
            ", ".join(components) + _few_machines(affected), *minors
        ):
            yield problem
    if joining_names and _is_upgrade([change for change in changes if change.component == _API]):
        yield (
            f"{', '.join(joining_names)} would join with Kubernetes {changes[0].new} before the API servers "
            "have it; add machines and change upstream.version in separate runs"
        )


def _minor_change_risks(inventory: model.Inventory, changes: Sequence[VersionChange]) -> Iterator[str]:
    """A minor version is always confirmed, so that neither a typo nor `watch` changes it."""
    if not changes:
        return
    old_versions = ", ".join(sorted({change.old for change in changes}))
    verb = "upgraded" if _is_upgrade(changes) else "downgraded"
    yield f"Kubernetes is {verb} from {old_versions} to {changes[0].new}{_few_machines(changes)}."
    if any(change.component == "kubelet" for change in changes):
        yield (
            "Each node is drained before its kubelet changes, which restarts its pods."
            if inventory.settings.upgrade.drain == "always"
            else "The kubelets change under running pods. Kubernetes supports that only for patch releases; "
            "set upgrade.drain: always to drain each node first."
        )


def _few_machines(changes: Sequence[VersionChange]) -> str:
    """Name the machines if the API servers keep their version, because those machines then are the cause."""
    if any(change.component == _API for change in changes):
        return ""
    return f" (on {', '.join(dict.fromkeys(change.machine for change in changes))})"


def _unavailable_features(
    inventory: model.Inventory, layout: Layout, *, is_new: bool = False
) -> Iterator[str]:
    """Yield the features that do not work in a layout, because only our services have them."""
    settings = inventory.settings
    upstream_names = {name for (_, name), version in layout.items() if version}
    builtin_names = {name for (_, name), version in layout.items() if not version}
    if _API in upstream_names and not is_new:
        yield (
            "Upstream's API server rejects the user tokens of `kubeforge kubeconfig --user`. Issue new "
            "kubeconfigs with --certificate."
        )
    if _API not in builtin_names and _CONTROLLERS in builtin_names:
        yield (
            "ResourceQuota usage is not recalculated, and new quotas are not enforced, because that takes "
            "either our API server or upstream's controller manager. Switch the controller manager too."
        )
    for name in sorted(upstream_names):
        for flag in sorted(
            settings.component_flags.get(name, {}).keys() & selection.kubeforge_only_flags(name)
        ):
            yield f"Upstream's {name} has no flag --{flag}, so it runs without it."
