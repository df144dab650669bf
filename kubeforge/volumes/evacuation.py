"""Saves the volumes' copies from control-plane machines that leave, if the backup target is a directory.

The files pass through the admin host, which can reach both machines whatever their firewalls and services are
doing. Nothing is deleted on the leaving machine, so an interrupted run can be repeated.
"""

import collections
import contextlib
import datetime
import itertools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final

import msgspec

from control_plane.api import meta, node_storage
from control_plane.api.resources import PERSISTENT_VOLUMES
from control_plane.lib.volume_copies import messages, records
from kubeforge import api_session, errors, fan_out
from kubeforge.images.push import format_size
from kubeforge.state import volume_keys
from kubeforge.volumes import agents as agent_calls

BATCH_BYTES: Final = 24 << 20
"""Of one request. In base64, this stays well below the limit of a command's output."""
_PARALLEL_VOLUMES: Final = 4
_MAX_ROUNDS: Final = 3


class Stranded(msgspec.Struct, frozen=True, kw_only=True, order=True):
    """A volume that has `count` copies on the leaving `machine`, and on no machine that stays."""

    machine: str
    title: str
    volume: str
    count: int


class Assessment(msgspec.Struct, frozen=True, kw_only=True):
    """`unknown` says for a leaving machine why its copies cannot be listed.

    `unaccounted` then has the titles of the volumes whose last copy is on no machine that answered. It is
    None if the API cannot say. Older copies, and those of deleted PVCs, may be on such a machine too.
    """

    stranded: tuple[Stranded, ...] = ()
    unknown: dict[str, str] = {}
    unaccounted: tuple[str, ...] | None = ()


def assess(agents: agent_calls.Agents, leaving: Collection[str]) -> Assessment:
    """Return which copies would be lost with the `leaving` machines, of any role. Nothing is changed."""
    if (
        agents.has_shared_target
        or not set(leaving) & set(agents.stores)
        or not volume_keys.read(agents.state)
    ):
        return Assessment()
    if not agents.inventory.settings.backup.volumes:
        return _assess_without_service(agents, leaving)
    replies, failures = agents.ask_stores(messages.ListCopies())
    # A merge gives a copy a new ID, and keeps its time.
    held = {name: {(copy.volume, copy.time) for copy in reply.copies} for name, reply in replies.items()}
    titles = {
        copy.volume: f"PVC {copy.claim}"
        for reply in replies.values()
        for copy in reply.copies
        if copy.claim.name
    }
    unknown = {name: error.message for name, error in failures.items() if name in leaving}
    return Assessment(
        stranded=_stranded(held, leaving, titles),
        unknown=unknown,
        unaccounted=_unaccounted(agents, set().union(*held.values())) if unknown else (),
    )


def _assess_without_service(agents: agent_calls.Agents, leaving: Collection[str]) -> Assessment:
    """Turning volume backups off removes volume-store, and keeps the copies."""
    script = (
        t"cd {agents.inventory.settings.backup.machine_target}/volumes 2>/dev/null || exit 0; "
        t'for record in pvc-*/copies/*; do [ ! -f "$record" ] || echo "$record"; done'
    )
    outcomes = fan_out.outcomes(
        lambda name: agents.run_script(name, script, ""),
        agents.stores,
        expected=(agent_calls.Unreachable, agent_calls.Failed),
        read_only=True,
    )
    held = {
        outcome.item: {(line.partition("/")[0], line) for line in outcome.result().split()}
        for outcome in outcomes
        if not outcome.error
    }
    unknown = {each.item: each.error.message for each in outcomes if each.error and each.item in leaving}
    return Assessment(
        stranded=_stranded(held, leaving, {}), unknown=unknown, unaccounted=None if unknown else ()
    )


def _stranded(
    held: Mapping[str, Collection[tuple[str, object]]], leaving: Collection[str], titles: Mapping[str, str]
) -> tuple[Stranded, ...]:
    safe = {copy for name in held if name not in leaving for copy in held[name]}
    counts = collections.Counter(
        (name, copy[0]) for name in held if name in leaving for copy in held[name] if copy not in safe
    )
    return tuple(
        sorted(
            Stranded(machine=name, title=titles.get(volume, f"PV {volume}"), volume=volume, count=count)
            for (name, volume), count in counts.items()
        )
    )


def _unaccounted(
    agents: agent_calls.Agents, held: Collection[tuple[str, datetime.datetime]]
) -> tuple[str, ...] | None:
    with contextlib.suppress(api_session.ApiError):
        pvs = api_session.run(
            agents.state,
            lambda api: api.list(PERSISTENT_VOLUMES, label_selector=node_storage.NODE_LABEL),
            patience=api_session.Patience.BRIEF,
        )
        return tuple(
            f"PVC {claim}" if (claim := records.claim_of(pv)).name else f"PV {meta.name_of(pv)}"
            for pv in pvs.items
            if (copy := records.last_copy_of(pv)) and (meta.name_of(pv), copy.time) not in held
        )
    return None


def move(
    agents: agent_calls.Agents, leaving: Collection[str], progress: Callable[[str, str], None]
) -> Assessment:
    """Give the stranded copies to a machine that stays. The caller holds the cluster's lock.

    Return the assessment afterwards, in which only what is unknown remains.

    Raises: errors.ConvergeError after all volumes were tried, if any copy is still stranded.
    """
    failures = list[str]()
    # A scheduled backup may add or prune copies meanwhile.
    for rounds_left in reversed(range(_MAX_ROUNDS + 1)):
        if not (assessment := assess(agents, leaving)).stranded:
            return assessment
        if rounds_left:
            failures = _move_all(agents, assessment.stranded, _choose_heir(agents, leaving), progress)
    raise errors.ConvergeError(
        "\n".join(
            failures
            or (f"{each.machine} keeps getting copies of {each.title}" for each in assessment.stranded)
        ),
        hint="no copy was deleted; correct that, and run the command again, or give a volume's copies up "
        "with: kubeforge volumes forget PV",
    )


def _choose_heir(agents: agent_calls.Agents, leaving: Collection[str]) -> str:
    """Return the machine that the nodes will use next, so that their copies build on the moved ones."""
    if not agents.inventory.settings.backup.volumes:
        raise errors.ConvergeError(
            "the copies of volumes cannot be moved while volume backups are off",
            hint="set backup.volumes: true, and run kubeforge up first",
        )
    replies, failures = agents.ask_stores(messages.ListCopies(newest_of={}), down=leaving)
    for machine in agents.inventory.control_plane:
        if machine.name in replies:
            return machine.name
    reasons = (f"\n{error.message}" for name, error in failures.items() if name not in leaving)
    raise errors.ConvergeError(
        f"no control-plane machine that stays can take the copies of volumes{''.join(reasons)}",
        hint="repair or add one with kubeforge up, and run the command again",
    )


def _move_all(
    agents: agent_calls.Agents, stranded: Iterable[Stranded], heir: str, progress: Callable[[str, str], None]
) -> list[str]:
    """Return the failures. A volume comes from one machine at a time, because it has one staging area."""
    failures = []
    for _, of_machine in itertools.groupby(stranded, key=lambda each: each.machine):
        outcomes = fan_out.outcomes(
            lambda each: _move_volume(agents, each, heir, progress),
            of_machine,
            expected=(agent_calls.Unreachable, agent_calls.Failed),
            limit=_PARALLEL_VOLUMES,
        )
        failures += [
            f"the copies of {each.item.title} ({each.item.volume}) are only on {each.item.machine}: "
            f"{each.error.message}"
            for each in outcomes
            if each.error
        ]
    return failures


def _move_volume(
    agents: agent_calls.Agents, stranded: Stranded, heir: str, progress: Callable[[str, str], None]
) -> None:
    volume, source, doing = stranded.volume, stranded.machine, f"the copies of {stranded.title}"
    progress(source, f"reading {doing}")
    files = agents.ask_store(source, messages.ListFiles(volume=volume)).files
    received = agents.ask_store(heir, messages.ListFiles(volume=volume, incoming=True)).files
    missing = {name: file.size for name, file in files.items() if received.get(name) != file}
    sent_bytes, total = 0, format_size(sum(missing.values()))
    for parts in _batches(missing):
        progress(heir, f"receiving {doing}: {format_size(sent_bytes)} of {total}")
        contents = agents.ask_store(source, messages.ReadFiles(volume=volume, parts=parts)).contents
        agents.ask_store(heir, messages.WriteFiles(volume=volume, parts=parts, contents=contents))
        sent_bytes += sum(part.length for part in parts)
    progress(heir, f"verifying {doing}")
    agents.ask_store(heir, messages.AdoptCopies(volume=volume, files=files))


def _batches(sizes: Mapping[str, int]) -> Iterator[tuple[messages.Part, ...]]:
    batch, batch_bytes = list[messages.Part](), 0
    for name, size in sizes.items():
        for offset in range(0, max(size, 1), BATCH_BYTES):
            part = messages.Part(name, offset, min(BATCH_BYTES, size - offset))
            if batch_bytes + part.length > BATCH_BYTES:
                yield tuple(batch)
                batch, batch_bytes = [], 0
            batch.append(part)
            batch_bytes += part.length
    if batch:
        yield tuple(batch)
