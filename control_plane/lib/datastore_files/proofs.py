"""The results of the backups' proofs, and which backups they keep from expiring; pure.

The target has them in one hidden file, which releases up to 0.7 ignore. The ConfigMap of ``record`` has a
summary for metrics and notifications.
"""

import contextlib
import datetime
from collections.abc import Collection, Mapping
from typing import Final, Literal

import msgspec

SUMMARY_KEY: Final = "proof"
"""The ConfigMap's key for object storage. For a directory, a dot and the machine's name follow."""

type Outcome = Literal["passed", "failed", "incomplete"]


class Proof(msgspec.Struct, frozen=True, kw_only=True):
    """An ``incomplete`` proof could not run, and says nothing about the ``backup``.

    ``objects`` were served. ``detail`` is the reason, or what a proof that has passed did not cover.
    """

    backup: str
    time: datetime.datetime
    outcome: Outcome
    objects: int = 0
    detail: str = ""


class Summary(msgspec.Struct, frozen=True):
    """The proofs of the newest backup that has passed, of a later one that has failed, and of the
    newest of all if that could not run.
    """

    passed: Proof | None = None
    failed: Proof | None = None
    incomplete: Proof | None = None


def file_name(cluster: str) -> str:
    return f".{cluster}.proofs.json"


def summarize(proofs: Collection[Proof]) -> Summary:
    conclusive = sorted((item for item in proofs if item.outcome != "incomplete"), key=lambda p: p.backup)
    newest = max(proofs, key=lambda proof: proof.backup, default=None)
    return Summary(
        passed=next((proof for proof in reversed(conclusive) if proof.outcome == "passed"), None),
        failed=conclusive[-1] if conclusive and conclusive[-1].outcome == "failed" else None,
        incomplete=newest if newest and newest.outcome == "incomplete" else None,
    )


def with_result(proofs: Collection[Proof], new: Proof, names: Collection[str]) -> list[Proof]:
    """Returns the proofs of the backups ``names``, oldest first. An incomplete one replaces no verdict.

    Backups after the ``new`` one were dated by a wrong clock, and must not stand for the newest.
    """
    by_backup = {proof.backup: proof for proof in proofs}
    if new.outcome != "incomplete" or by_backup.get(new.backup, new).outcome == "incomplete":
        by_backup[new.backup] = new
    return [by_backup[name] for name in sorted(by_backup) if name in names and name <= new.backup]


def read_summaries(data: Mapping[str, str]) -> dict[str, Summary]:
    """Returns the ConfigMap's summaries by machine, whose name is empty for object storage."""
    summaries = {}
    for key, text in data.items():
        prefix, _, machine = key.partition(".")
        if prefix == SUMMARY_KEY:
            with contextlib.suppress(msgspec.DecodeError):
                summaries[machine] = msgspec.json.decode(text, type=Summary)
    return summaries


def summary_key(machine: str) -> str:
    return f"{SUMMARY_KEY}.{machine}" if machine else SUMMARY_KEY
