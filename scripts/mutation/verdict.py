"""Decides whether the tests catch a mutant. A failure counts only if the mutant is its cause."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from scripts.mutation.operators import Mutant
from scripts.mutation.sandbox import TEST_SECONDS, Run

type RunTests = Callable[[Mutant | None, Sequence[str], float, Sequence[str]], Run]


@dataclass
class Verdict:
    """The test that caught a mutant, or else what ran and what could not."""

    caught_by: str | None = None
    passed: list[str] = field(default_factory=list)
    #: The tests that skip or fail without the mutant, for example because they need root.
    unusable: list[str] = field(default_factory=list)
    seconds: float = 0


def file_of(test: str) -> str:
    return test.partition("::")[0]


class Judge:
    """Remembers which tests do not work in the sandbox, so that each costs time only once."""

    def __init__(self, run_tests: RunTests, seconds: float) -> None:
        self._run_tests, self._seconds = run_tests, seconds
        self._unusable: list[str] = []

    def judge(self, mutant: Mutant, test_files: Sequence[str], first: Sequence[str] = ()) -> Verdict:
        """Runs the files in their order. In each, the test functions named in `first` run first."""
        verdict, remaining = Verdict(), list(test_files)
        while verdict.seconds < self._seconds:
            if not (targets := [name for name in remaining if name not in self._unusable]):
                break
            options = [f"--leave-out={test}" for test in self._unusable] + [f"--first={' '.join(first)}"]
            run = self._run_tests(mutant, targets, self._seconds - verdict.seconds, options)
            verdict.passed += run.passed
            verdict.unusable += run.skipped
            verdict.seconds += run.seconds
            if run.failure is None:
                break
            if self._is_caused_by(mutant, run.failure, verdict):
                verdict.caught_by = run.failure
                return verdict
            remaining = remaining[remaining.index(file_of(run.failure)) :]
            # After its second such test, the whole file probably needs something that the sandbox lacks.
            is_second = file_of(run.failure) in map(file_of, self._unusable)
            self._unusable.append(file_of(run.failure) if is_second else run.failure)
        reached = {file_of(test) for test in verdict.passed + verdict.unusable}
        last = max(
            (index for index, name in enumerate(test_files) if name in reached), default=len(test_files)
        )
        verdict.unusable += [test for test in self._unusable if file_of(test) in test_files[: last + 1]]
        return verdict

    def _is_caused_by(self, mutant: Mutant, failure: str, verdict: Verdict) -> bool:
        """Whether the test, run alone, passes without the mutant and fails with it.

        With the mutant it gets several times as long, so that a timeout is not just a slow test.
        """
        options = [] if "::" in failure else ["--collect-only"]
        baseline = self._run_tests(None, [failure], TEST_SECONDS, options)
        verdict.seconds += baseline.seconds
        if baseline.failure or baseline.skipped:
            return False
        timeout = 5 + 5 * baseline.seconds
        repeat = self._run_tests(mutant, [failure], timeout, [*options, f"--timeout={timeout}"])
        verdict.seconds += repeat.seconds
        return repeat.failure is not None
