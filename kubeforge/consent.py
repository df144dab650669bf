"""What the user has agreed to, and the refusals that this can lift. No I/O."""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

import msgspec

from kubeforge import errors

type Permission = Literal[
    "removals",
    "risks",
    "pod_restarts",
    "continuation",
    "downtime",
    "force",
    "data_loss",
    "empty_datastore",
    "replacement",
]


class Refusal(msgspec.Struct, frozen=True):
    """A reason not to execute a plan, `unless` the user has given a permission.

    A terminal can ask for one that has `subjects`. A later plan of that run does not ask about them again.
    """

    error: errors.KubeforgeError
    unless: Permission | None = None
    subjects: frozenset[str] = frozenset()


class Consent(msgspec.Struct, frozen=True, kw_only=True):
    """Nothing is allowed by default, so a command cannot forget a check.

    `continuation` lets a migration restart pods if that was allowed before it was interrupted. `force`
    also ignores PodDisruptionBudgets. `empty_datastore` also lets a volume start without its data, and
    `replacement` lets a restore overwrite objects and volumes. `confirmed` has the subjects of the questions
    that the user has answered with yes.
    """

    removals: bool = False
    risks: bool = False
    pod_restarts: bool = False
    continuation: bool = False
    downtime: bool = False
    force: bool = False
    data_loss: bool = False
    empty_datastore: bool = False
    replacement: bool = False
    confirmed: frozenset[str] = frozenset()

    def lifts(self, refusal: Refusal) -> bool:
        is_confirmed = bool(refusal.subjects) and refusal.subjects <= self.confirmed
        is_forced = self.force and refusal.unless == "downtime"
        return is_confirmed or is_forced or bool(refusal.unless and getattr(self, refusal.unless))

    def with_answer(self, question: Question) -> Consent:
        return msgspec.structs.replace(self, confirmed=self.confirmed | question.subjects)


NO_CONSENT = Consent()


class Question(errors.UnconfirmedChange):
    """Only a confirmation is missing. Without a terminal, this is the command's error."""

    def __init__(self, refusals: Sequence[Refusal]) -> None:
        error = _combine([refusal.error for refusal in refusals])
        super().__init__(error.message.splitlines(), hint=error.hint)
        self.subjects = frozenset(subject for refusal in refusals for subject in refusal.subjects)
        self.text = "Continue?"
        if any(refusal.unless == "removals" for refusal in refusals):
            self.text += " Their pods are evicted, and KubeForge's services and data are removed."


def require(refusals: Iterable[Refusal], consent: Consent) -> None:
    """Raise all refusals that the consent does not lift as one error, with the first one's exit code."""
    if remaining := [refusal for refusal in refusals if not consent.lifts(refusal)]:
        if all(refusal.subjects for refusal in remaining):
            raise Question(remaining)
        raise _combine([refusal.error for refusal in remaining])


@contextlib.contextmanager
def collecting(refusals: list[Refusal], unless: Permission | None = None) -> Iterator[None]:
    """Turn the error of a check into a refusal, so that the other checks still run."""
    try:
        yield
    except errors.KubeforgeError as error:
        refusals.append(Refusal(error, unless))


def _combine(found: Sequence[errors.KubeforgeError]) -> errors.KubeforgeError:
    first = found[0]
    if len(found) == 1:
        return first
    message = "\n".join(error.message for error in found)
    # The classes have different constructors.
    combined = type(first).__new__(type(first), message)
    hint = "\n".join(dict.fromkeys(error.hint for error in found if error.hint))
    vars(combined).update(vars(first), message=message, problems=tuple(message.splitlines()), hint=hint)
    return combined
