"""Which waves a failed rollout reverts, and what its error says about each machine."""

import contextlib

import pytest

from kubeforge import errors
from kubeforge.rollout.wave_outcomes import Cancelled, Outcome
from kubeforge.rollout.waves import Wave

A, B, C = WAVES = [Wave("workers", (name,)) for name in "abc"]
RESTORED = "the previous configuration is restored on a; fix the cause and run the command again"
STOPPED = "it stopped here (untouched: b, c)"


def revert_works(wave):
    pass


def revert_fails(wave):
    raise errors.VerifyError("still down")


def fail(outcome, wave, error, revert=None):
    with pytest.raises(type(error)), outcome.recording_failure(wave, revert):
        raise error


def hint_of(outcome):
    with pytest.raises(errors.KubeforgeError) as raised:
        outcome.raise_first_failure("it")
    return raised.value.hint


@pytest.mark.parametrize(
    ("error", "is_interrupted", "reverted"),
    [
        (None, False, []),
        (errors.ConvergeError("x"), False, [A]),
        (errors.VerifyError("x"), False, [A]),
        (errors.VerifyError("x"), True, []),
        (OSError("x"), False, []),
    ],
)
def test_only_a_failed_wave_is_reverted_and_not_after_ctrl_c(error, is_interrupted, reverted):
    outcome, calls = Outcome(WAVES), []
    outcome.is_interrupted = is_interrupted
    with contextlib.suppress(type(error)), outcome.recording_failure(A, calls.append):
        if error:
            raise error
    assert (calls, outcome.stopped.is_set()) == (reverted, error is not None)


@pytest.mark.parametrize(
    ("kind", "own_hint", "revert", "hint"),
    [
        (errors.ConvergeError, "resume", None, f"resume; {STOPPED}"),
        (errors.ConvergeError, "", None, STOPPED),
        (errors.ConvergeError, "resume", revert_works, f"{RESTORED}; {STOPPED}"),
        (errors.VerifyError, "look", revert_works, f"look; {RESTORED}; {STOPPED}"),
        (
            errors.ConvergeError,
            "resume",
            revert_fails,
            f"resume; the previous configuration did not come back either (still down); {STOPPED}",
        ),
    ],
)
def test_hint_says_whether_the_revert_worked(kind, own_hint, revert, hint):
    outcome = Outcome(WAVES)
    fail(outcome, A, kind("x", hint=own_hint), revert)
    assert hint_of(outcome) == hint
    assert outcome.is_partly_changed == (revert is not revert_works)


@pytest.mark.parametrize(("kind", "mention"), [(errors.VerifyError, "b failed too; "), (Cancelled, "")])
def test_first_failure_is_raised_and_cancelled_waves_are_not_blamed(kind, mention):
    outcome = Outcome(WAVES)
    outcome.completed |= {B, C}
    fail(outcome, A, errors.VerifyError("first", hint="look"))
    fail(outcome, B, kind("second"))
    assert hint_of(outcome) == f"look; {mention}it stopped here (done: c)"
    assert outcome.split_names() == (["c"], ["a", "b"])


def test_completed_waves_are_a_partial_change_only_after_a_failure():
    outcome = Outcome(WAVES)
    outcome.completed.add(B)
    outcome.raise_first_failure("it")
    assert not outcome.is_partly_changed
    fail(outcome, A, errors.VerifyError("x"), revert_works)
    assert outcome.is_partly_changed


def test_hint_of_the_only_wave_says_that_nothing_else_is_affected():
    outcome = Outcome([A])
    fail(outcome, A, errors.VerifyError("x"))
    assert hint_of(outcome) == "it stopped here (no other machine is affected)"
