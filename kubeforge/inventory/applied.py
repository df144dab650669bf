"""Records the inventory that `up` applied, so that other commands can leave later edits to `up`.

The record is shared through the control plane, so nothing in it may name what the admin host reads or runs.
Connection details and `_ADMIN_HOST_SETTINGS` always come from the inventory. Ansible variables and the
programs that settings name are only recorded as digests, so an edit of those can be found but not held back.
"""

import contextlib
import datetime
import hashlib
import json
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.config import decode, families, schema, upstream
from kubeforge.inventory import members, model, validate, validate_text
from kubeforge.paths import expand_home
from kubeforge.state import journal
from kubeforge.state import local as states

PLUGINS, BINARIES = "scheduler.plugins", "upstream.path"
WEBHOOK = "notifications.webhook_url"
"""It is a secret, so only its digest is recorded."""
_ADMIN_HOST_SETTINGS = (
    WEBHOOK,
    PLUGINS,
    BINARIES,
    "cloud.backend",
    "images.archives",
    "libvirt.image",
    "libvirt.uri",
    "software.air_gap",
    "software.conda_mirror",
    "software.debian_mirror",
    "software.mirror",
)
ALL_SETTINGS = schema.ClusterSettings.__struct_fields__
_FORMER_DEFAULTS = {
    "clean_up_legacy_tokens": False,
    "container_runtime.detect_nvidia": True,
    "deny_external_ips": False,
    "gateway.exclusive_hosts": False,
    "gateway.restrict_auth_urls": False,
}
"""A record that omits one of these has this value. Only `up` may bring a new default, after its checks."""


class Machine(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`taints` include the default of the control plane, which depends on the other machines."""

    groups: tuple[str, ...]
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()
    size: str = ""
    kubelet: dict[str, Any] = {}


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The inventory that `up` last accepted. Until it `is_finished`, machines may have an earlier one.

    `settings` has those that differ from their first defaults, by names such as `network.mode`.
    """

    settings: dict[str, Any]
    machines: dict[str, Machine]
    digests: dict[str, str]
    prefers_dns_pods: bool = False
    are_routes_checked: bool = False
    is_finished: bool = False


def _path(state: states.ClusterState) -> Path:
    return state.journal_dir / "applied.json"


def forget(state: states.ClusterState) -> None:
    journal.write_record(_path(state), None)


def read(state: states.ClusterState) -> Record | None:
    """Return the record, if there is one. `up` replaces a damaged one."""
    with contextlib.suppress(errors.StateError):
        return journal.read_record(_path(state), Record)
    return None


def begin(state: states.ClusterState, inventory: model.Inventory) -> None:
    """Record that `up` has accepted an inventory, before it publishes the state and changes machines."""
    if inventory.derived.is_held_back:
        return
    old, new = read(state), _describe(inventory)
    if inventory.derived.migration or old != msgspec.structs.replace(new, is_finished=True):
        journal.write_record(_path(state), new)


def finish(state: states.ClusterState, inventory: model.Inventory) -> None:
    """Record that `up` has applied an inventory to all machines, which also ends any abandoned work."""
    if inventory.derived.is_held_back or inventory.derived.migration or not (record := read(state)):
        return
    has_changed = journal.write_record(_path(state), msgspec.structs.replace(record, is_finished=True))
    if journal.finish(state, journal.REMOVAL, journal.RESTORE) or has_changed:
        state.publish()


def is_applied(state: states.ClusterState, inventory: model.Inventory) -> bool:
    """Return whether `up` has finished with these machines and settings, apart from the add-ons."""
    old = read(state)
    if old is None or not old.is_finished or old.machines != (new := _describe(inventory)).machines:
        return False
    return all(_is_in(name, ["addons"]) for name in _differing_keys(old.settings, new.settings))


def is_accepted(state: states.ClusterState, inventory: model.Inventory) -> bool:
    """Return whether the last `up`, finished or not, had this inventory."""
    old, new = read(state), _describe(inventory)
    return old is not None and (old.settings, old.machines) == (new.settings, new.machines)


def contents(inventory: model.Inventory) -> dict[str, Any]:
    """Return all that an inventory says about the cluster, by names for a message. Values can be secrets.

    The credentials and the route with which an administrator logs in are left out.
    """
    record, found = _describe(inventory), dict(_flatten(inventory.settings))
    found |= {f"the files of {name}": record.digests[name] for name in (PLUGINS, BINARIES)}
    for machine in inventory.machines:
        addresses = (machine.address, machine.ssh_host, machine.ssh_port)
        found[f"the machine {machine.name}"] = (addresses, record.machines[machine.name])
        for name, value in machine.variables.items():
            if not name.startswith("ansible_"):
                found.setdefault(f"the variable {name}", {})[machine.name] = _plain(value)
    return found


def amend(state: states.ClusterState, inventory: model.Inventory) -> None:
    """Record what another command has changed for its own purpose. The caller publishes the state."""
    if old := read(state):
        new = msgspec.structs.replace(_describe(inventory), is_finished=old.is_finished)
        journal.write_record(_path(state), new)


def differences(inventory: model.Inventory, edited: model.Inventory) -> list[str]:
    """Name what was edited. Values are left out, because some are passwords."""
    old, new = _describe(inventory), _describe(edited)
    edits = _differing_keys(old.settings, new.settings)
    edits += [f"the new machine {name}" for name in sorted(new.machines.keys() - old.machines.keys())]
    for name in sorted(old.machines.keys() & new.machines.keys()):
        fields = _differing_keys(*(msgspec.structs.asdict(item.machines[name]) for item in (old, new)))
        edits += [f"the {field} of {name}" for field in fields]
    return edits


def fixed_edits(record: Record, inventory: model.Inventory) -> list[str]:
    """Name the edits that `hold_back` cannot undo."""
    digests = _digests(inventory)
    return [name for name, digest in record.digests.items() if digests.get(name, digest) != digest]


def hold_back(
    record: Record,
    inventory: model.Inventory,
    state: states.ClusterState,
    *,
    current_settings: Collection[str] = (),
    current_machines: bool = False,
) -> model.Inventory:
    """Return the inventory without its pending edits, except those of `current_settings`.

    Machines keep their current addresses, and those that it no longer lists stay out. With
    `current_machines`, new machines and new groups are kept too.

    Raises: errors.StateError if the recorded values are invalid.
    """
    wanted, problems = _describe(inventory), list[str]()
    names = _differing_keys(record.settings, wanted.settings)
    settings = _with_recorded(inventory.settings, _FORMER_DEFAULTS | record.settings, names, problems)
    for name in (*current_settings, *_ADMIN_HOST_SETTINGS):
        settings = _with_value_of(settings, inventory.settings, name.split("."))
    member_names = members.read(state).keys() or record.machines.keys()
    machines = []
    for machine in inventory.machines:
        if old := record.machines.get(machine.name) if machine.name in member_names else None:
            names = _differing_keys(old.kubelet, wanted.machines[machine.name].kubelet)
            machine = msgspec.structs.replace(
                machine,
                labels=old.labels,
                kubelet=_with_recorded(machine.kubelet, old.kubelet, names, problems),
                **({} if current_machines else {"groups": old.groups, "size": old.size}),
            )
        if current_machines or machine.name in member_names:
            machines.append(machine)
    result = msgspec.structs.replace(
        inventory,
        settings=settings,
        machines=tuple(machines),
        prefers_dns_pods=(inventory if "dns" in current_settings else record).prefers_dns_pods,
    ).derive(are_routes_checked=record.are_routes_checked, is_held_back=True)
    result = _with_taints(result, {name: item.taints for name, item in record.machines.items()})
    if problems := problems or sorted(_problems(result) - _problems(inventory)):
        raise errors.StateError(
            "\n".join(["the inventory's pending edits cannot be held back:", *problems]),
            hint="nothing was changed; apply those edits with kubeforge up, or take them back",
        )
    return result


def as_applied(inventory: model.Inventory, state: states.ClusterState) -> model.Inventory:
    """Return the inventory without its pending edits, as far as they are recorded and can be held back."""
    if record := read(state):
        with contextlib.suppress(errors.StateError):
            return hold_back(record, inventory, state)
    return inventory


def _with_taints(
    inventory: model.Inventory, taints: Mapping[str, tuple[Mapping[str, str], ...]]
) -> model.Inventory:
    """Return the inventory in which the named machines have these taints."""
    machines = tuple(
        msgspec.structs.replace(machine, taints=taints[machine.name])
        if machine.name in taints and taints[machine.name] != inventory.node_taints(machine)
        else machine
        for machine in inventory.machines
    )
    return msgspec.structs.replace(inventory, machines=machines)


def _problems(inventory: model.Inventory) -> set[str]:
    values = validate_text.find_invalid_values(inventory, {})
    return {
        *validate.validate_inventory(inventory, ".".join),
        *(f"{'.'.join(value.keys)}: {value.reason}" for value in values),
    }


def _describe(inventory: model.Inventory) -> Record:
    omitted = _with_recorded(schema.ClusterSettings(), _FORMER_DEFAULTS, _FORMER_DEFAULTS, [])
    settings = _flatten(inventory.settings, omitted)
    return Record(
        settings={name: value for name, value in settings if not _is_in(name, _ADMIN_HOST_SETTINGS)},
        machines={
            machine.name: Machine(
                groups=machine.groups,
                labels=dict(machine.labels),
                taints=tuple(map(dict, inventory.node_taints(machine))),
                size=machine.size,
                kubelet=dict(_flatten(machine.kubelet)),
            )
            for machine in inventory.machines
        },
        digests=_digests(inventory),
        prefers_dns_pods=inventory.prefers_dns_pods,
        are_routes_checked=inventory.derived.are_routes_checked,
    )


def _is_in(name: str, sections: Collection[str]) -> bool:
    return any(name == section or name.startswith(f"{section}.") for section in sections)


def _differing_keys(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    return sorted(key for key in {*old, *new} if key not in old or key not in new or old[key] != new[key])


def _flatten(settings: msgspec.Struct, defaults: Any = None) -> Iterator[tuple[str, Any]]:
    """Yield the settings that differ from their defaults, as the inventory would have them."""
    defaults = defaults or type(settings)()
    for name, value in msgspec.structs.asdict(settings).items():
        if value != (default := getattr(defaults, name, None)):
            if _is_section(value) and _is_section(default):
                yield from ((f"{name}.{key}", item) for key, item in _flatten(value, default))
            else:
                yield name, _plain(value)


def _is_section(value: object) -> bool:
    return isinstance(value, msgspec.Struct) and not isinstance(value, families.Networks)


def _plain(value: Any) -> Any:
    """The reverse of `decode`."""
    if _is_section(value):
        return {
            field.name: _plain(item)
            for field in msgspec.structs.fields(value)
            if (item := getattr(value, field.name)) != field.default
        }
    if isinstance(value, Mapping):
        return {str(key): _plain(item) for key, item in value.items()}
    if isinstance(value, tuple | list):
        return [_plain(item) for item in value]
    if isinstance(value, datetime.timedelta):
        return f"{value.total_seconds():.0f}s"
    return value if isinstance(value, str | int | float | None) else str(value)


def _with_recorded[StructT: msgspec.Struct](
    current: StructT, recorded: Mapping[str, Any], names: Collection[str], problems: list[str]
) -> StructT:
    """Return `current` with the recorded values of the settings `names`, or else their defaults."""
    raw: dict[str, Any] = {}
    for name in names:
        if name in recorded:
            *sections, key = name.split(".")
            section = raw
            for part in sections:
                if not isinstance(section.get(part), dict):
                    section[part] = {}
                section = section[part]
            section[key] = recorded[name]
    decoded = decode.decode(raw, type(current), (), ".".join, problems)
    for name in () if problems else names:
        current = _with_value_of(current, decoded, name.split("."))
    return current


def _with_value_of(target: Any, source: Any, path: list[str]) -> Any:
    if not (path and _is_section(target) and _is_section(source)):
        return source
    value = _with_value_of(getattr(target, path[0]), getattr(source, path[0]), path[1:])
    return msgspec.structs.replace(target, **{path[0]: value})


def _digests(inventory: model.Inventory) -> dict[str, str]:
    settings, home = inventory.settings, inventory.path.parent
    plugins = [
        hashlib.sha256(file.read_bytes()).hexdigest()
        for name in settings.scheduler.plugins
        for file in _program_files(home / expand_home(name))
    ]
    # Reading upstream's binaries would slow every run down, and their times differ between admin hosts.
    directory = home / expand_home(settings.upstream.path)
    binaries = sorted(
        (file.name, file.stat().st_size)
        for pattern in (("kube*", "*/kube*") if settings.upstream.path else ())
        for file in directory.glob(pattern)
        if file.name in upstream.COMPONENTS and file.is_file()
    )
    contents: dict[str, object] = {PLUGINS: plugins, BINARIES: binaries}
    contents[WEBHOOK] = settings.notifications.webhook_url
    for machine in inventory.machines:
        contents[f"the variables of {machine.name}"] = {
            name: _plain(value)
            for name, value in machine.variables.items()
            if not name.startswith(("ansible_", "kubeforge_"))
        }
    return {
        name: hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()[:16]
        for name, content in contents.items()
    }


def _program_files(path: Path) -> list[Path]:
    """Return a wheel, or a project's sources without what tools leave among them."""
    files = [path] if path.is_file() else sorted((*path.rglob("*.py"), *path.glob("pyproject.toml")))
    return [
        file
        for file in files
        if file.is_file()
        and not any(part.startswith(".") or part == "build" for part in file.relative_to(path).parts)
    ]
