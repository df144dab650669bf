"""Takes, lists, chooses and deletes the copies of volumes."""

import datetime
from collections.abc import Callable, Collection, Sequence

import msgspec

from control_plane.api import meta, node_storage
from control_plane.api.resources import PERSISTENT_VOLUMES
from control_plane.client import rest
from control_plane.lib.volume_copies import keys, messages, records
from kubeforge import api_session, errors, fan_out
from kubeforge.inventory import model
from kubeforge.state import encryption, journal, volume_keys
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import deletion, listing

type Progress = Callable[[str, str], None]
_MACHINE_KEYS = "/etc/kubernetes/pki/volume-backup.keys"
_WRITE_KEYS = t"set -e; umask 077; f={_MACHINE_KEYS}; cat >$f.new; sync $f.new; mv $f.new $f"
_PARALLEL_NODES = 8


class Catalog(msgspec.Struct, frozen=True):
    """All copies, the oldest first. `locked` says for each volume whose key is missing why that is."""

    copies: list[records.Copy]
    warnings: list[str] = []
    locked: dict[str, str] = {}
    has_foreign_keys: bool = False
    receivers: frozenset[tuple[str, str]] = frozenset()

    def of(self, volume: str) -> list[records.Copy]:
        return [copy for copy in self.copies if copy.volume == volume]

    def may_be_on(self, volume: str, node: str) -> bool:
        """Return whether the target supports a node's claim to have a volume, or knows nothing about it."""
        own = self.of(volume)
        return not own or (volume, node) in self.receivers or any(copy.node == node for copy in own)

    def named(self, name: str) -> list[records.Copy]:
        """Return the copies of a PV, or of all volumes that a PVC of this name has had."""
        return [copy for copy in self.copies if name in (copy.volume, str(copy.claim))]


def require_enabled(inventory: model.Inventory) -> None:
    if not inventory.settings.backup.volumes:
        raise errors.ConfigError(
            ["volume backups are off"],
            hint="set backup.volumes: true, and run kubeforge up",
        )


def qualified(name: str) -> str:
    """Return `namespace/name` for a PVC, or a PV's name unchanged."""
    return name if "/" in name or records.is_volume_name(name) else f"default/{name}"


class Taken(msgspec.Struct, frozen=True):
    """A line for each copy, for each that is not what its PVC asks for, and for each volume without one."""

    copied: list[str] = []
    warnings: list[str] = []
    failures: list[str] = []


def take(agents: agent_calls.Agents, volumes: Sequence[listing.Volume], progress: Progress) -> Taken:
    """Copy the volumes now."""
    taken = Taken()

    def copy_all(node: str) -> None:
        for volume in (volume for volume in volumes if volume.node == node):
            progress(node, f"copying {volume.title}")
            try:
                reply = agents.ask_node(node, messages.Backup(volume=volume.name))
            except (agent_calls.Failed, agent_calls.Unreachable) as error:
                taken.failures.append(f"{volume.title} was not copied: {error}")
                continue
            taken.copied.extend(
                f"Copied {volume.title}: {listing.summarize(copy)}." for copy in reply.copies[:1]
            )
            taken.warnings.extend(f"{volume.title}: {warning}" for warning in reply.warnings[:1])

    fan_out.run(copy_all, sorted({volume.node for volume in volumes}), limit=_PARALLEL_NODES)
    return Taken(sorted(taken.copied), sorted(taken.warnings), sorted(taken.failures))


def read_catalog(agents: agent_calls.Agents, *, imports_keys: bool = False) -> Catalog:
    """Read the copies from the target. With the cluster's lock, it can import other clusters' keys.

    Raises: agent_calls.Unreachable or agent_calls.Failed if no control-plane machine can list them.
    """
    replies, failures = agents.ask_stores(messages.ListCopies())
    if not replies:
        raise next(iter(failures.values()))
    # A copy that was merged into another machine's repository has a new ID there. Nodes try the first one.
    copies = {(copy.volume, copy.time): copy for reply in reversed(replies.values()) for copy in reply.copies}
    warnings = [warning for reply in replies.values() for warning in reply.warnings]
    warnings += (f"this machine's copies are not listed: {error}" for error in failures.values())
    missing_keys = [key for reply in replies.values() for key in reply.missing_keys]
    return Catalog(
        sorted(copies.values(), key=lambda copy: copy.time),
        warnings,
        _open_keys(agents, missing_keys, imports=imports_keys),
        bool(missing_keys),
        frozenset(
            (volume, node)
            for reply in replies.values()
            for volume, nodes in reply.receivers.items()
            for node in nodes
        ),
    )


def _open_keys(
    agents: agent_calls.Agents, missing_keys: Sequence[messages.MissingKey], *, imports: bool
) -> dict[str, str]:
    """Return why the passphrase does not open a key, by volume."""
    state, locked, opened = agents.state, dict[str, str](), list[str]()
    known = {keys.identifier(key): key for key in volume_keys.read(state)}
    for missing in missing_keys:
        try:
            key = known.get(missing.id) or encryption.decrypt(
                missing.vault.encode(), encryption.read_passphrase()
            ).decode(errors="replace")
            if keys.identifier(key) != missing.id:
                raise errors.StateError(f"volumes/keys/{missing.id}.vault has another key")
            opened.append(key)
        except errors.StateError as error:
            locked |= dict.fromkeys(missing.volumes, error.message)
    if opened and imports:
        for key in opened:
            volume_keys.add(state, key)
        journal.share(state)
        text = volume_keys.keys_path(state).read_text()
        fan_out.outcomes(  # A machine that is down gets the keys from `up`.
            lambda machine: agents.run_script(machine.name, _WRITE_KEYS, text),
            agents.inventory.control_plane,
            expected=agent_calls.Unreachable,
        )
    return locked


def take_over(agents: agent_calls.Agents) -> set[str]:
    """Make this cluster the one that may change the copies whose keys it has. Return their volumes."""
    machines = agents.inventory.control_plane
    outcomes = fan_out.outcomes(
        lambda machine: agents.ask_store(machine.name, messages.TakeOverCopies()).volumes,
        machines,
        expected=(agent_calls.Unreachable, agent_calls.Failed),
    )
    if agents.has_shared_target:
        outcomes = [outcome for outcome in outcomes if not outcome.error] or outcomes
    return {volume for outcome in outcomes for volume in outcome.result()}


def choose(
    catalog: Catalog, candidates: Sequence[records.Copy], at: str, *, accepts_live: bool = False
) -> records.Copy | None:
    """Return the copy with the ID `at`, or else the newest that is not later than the time `at`, if given.

    Unless it `accepts_live` copies, an older one of the same volume is preferred if it is crash-consistent.

    Raises: errors.UsageError for an invalid time, errors.StateError if the copy's key is missing.
    """
    matches = [copy for copy in candidates if not at or (len(at) >= 8 and copy.id.startswith(at))]
    if at and not matches:
        limit = _parse_time(at)
        matches = [copy for copy in candidates if copy.time.replace(microsecond=0) <= limit]
    if not accepts_live:
        matches = [
            copy for copy in matches if copy.is_crash_consistent and copy.volume == matches[-1].volume
        ] or matches
    if matches and (reason := catalog.locked.get(matches[-1].volume)):
        raise errors.StateError(
            f"the copies of PVC {matches[-1].claim} have another cluster's key, and {reason}",
            hint=f"{encryption.HINT}, as it was for that cluster",
        )
    return matches[-1] if matches else None


def _parse_time(text: str) -> datetime.datetime:
    try:
        if text[4:5] != "-":  # An ID of digits could pass for a date.
            raise ValueError(text)
        time = datetime.datetime.fromisoformat(text.removesuffix("UTC").strip())
    except ValueError:
        raise errors.UsageError(
            f"--at: {text} is neither a time like 2026-12-20T03:30 nor the ID of one of this volume's copies",
            hint="see: kubeforge volumes copies",
        ) from None
    return time if time.tzinfo else time.replace(tzinfo=datetime.UTC)


def delete(agents: agent_calls.Agents, volumes: Collection[str]) -> None:
    """Delete all copies of the volumes. The summaries go first, so that none names a deleted copy."""

    async def remove_summaries(api: rest.Client) -> None:
        patch = {"metadata": {"annotations": {records.LAST_COPY: None}}}
        for pv in (await api.list(PERSISTENT_VOLUMES, label_selector=node_storage.NODE_LABEL)).items:
            if meta.name_of(pv) in volumes:
                await api.patch(PERSISTENT_VOLUMES, meta.name_of(pv), patch)

    api_session.run(agents.state, remove_summaries, repeatable=True)
    failures = list[errors.KubeforgeError]()
    for machine in agents.stores:
        try:
            for volume in volumes:
                deletion.delete_copies(agents, machine, volume)
        except (agent_calls.Unreachable, agent_calls.Failed) as error:
            if machine not in agents.leaving:
                failures.append(error)
        else:
            if agents.has_shared_target:
                return
    if failures:
        raise failures[0]
