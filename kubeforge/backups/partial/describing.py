"""Shows the plan of a restore. No I/O."""

import datetime
from collections.abc import Iterable, Iterator

from kubeforge.addons.objects import Key
from kubeforge.backups.partial import adapting, model
from kubeforge.backups.partial.decision import Decision
from kubeforge.effects import report
from kubeforge.volumes import listing

_MAX_NAMES = 20


def _row(label: str, text: str) -> str:
    return f"  {label:<12}{report.clip(text)}"


def _list(names: Iterable[str]) -> str:
    found = list(names)
    return ", ".join(found[:_MAX_NAMES]) + (
        f" and {len(found) - _MAX_NAMES} more" if found[_MAX_NAMES:] else ""
    )


def _by_kind(keys: Iterable[Key], request: model.Request) -> list[str]:
    names = dict[str, list[str]]()
    for key in keys:
        names.setdefault(key.kind, []).append(
            request.target if model.kind_of(key) == model.NAMESPACE else key.name
        )
    return [f"{kind} {_list(sorted(found))}" for kind, found in names.items()]


def lines(
    saved: model.Saved, request: model.Request, decided: Decision, now: datetime.datetime
) -> Iterator[str]:
    into = f" into {request.target}" if request.is_renamed else ""
    part = f"{_list(request.names)} of " if request.names else ""
    yield f"restore {part}the namespace {request.namespace}{into}"
    yield f"  {'backup':<12}{saved.file}{' (of another cluster or CA)' if saved.is_foreign else ''}"
    age = (
        f"{listing.format_time(saved.time)}, {listing.format_age(now - saved.time)} old" if saved.time else ""
    )
    yield _row("objects of", age or "an unknown time")
    for action in ("create", "finish"):
        keys = (write.key for write in decided.writes if write.action == action)
        yield from (_row(action, text) for text in _by_kind(keys, request))
    for write in decided.writes:
        if write.action == "replace":
            yield _row("replace", f"{write.key}, which differs in {_list(write.fields)}")
        elif model.kind_of(write.key) == model.JOB and not adapting.status_to_restore(write.stored):
            yield _row("starts", f"{write.key}, which had not finished")
    yield from (
        _row("keep", f"{key}, which may differ in {_list(fields)}") for key, fields in decided.kept.items()
    )
    yield from (_row("unchanged", text) for text in _by_kind(decided.unchanged, request))
    for reason in dict.fromkeys(decided.omitted.values()):
        keys = (key for key, other in decided.omitted.items() if other == reason)
        yield from (_row("leave out", f"{text}: {reason}") for text in _by_kind(keys, request))
    if saved.unreadable and not request.names:
        yield _row("leave out", f"{_list(saved.unreadable)}: no key decrypts it")
    yield from (_row("missing", f"{key}; restore it with --cluster-objects") for key in decided.missing)
    for name, source in (decided.sources | decided.overwritten).items():
        if source.copy:
            age = listing.format_age(now - source.copy.time)
            yield _row("data", f"PVC {name} gets copy {source.copy.id[:8]}, {age} old")
        else:
            yield _row("data", f"PVC {name} {'gets' if source.pv else 'starts empty, because'} {source.text}")
