"""Tracks how each wave of a rollout has ended, and explains a rollout that has stopped."""

import contextlib
import threading
from collections.abc import Callable, Container, Iterator, Sequence

from kubeforge import errors
from kubeforge.rollout.waves import Wave


class Cancelled(errors.VerifyError):
    """A wave's checks have ended early, because another wave has failed."""


class Outcome:
    """Each wave's thread records its own end. `stopped` is set at the first failure."""

    def __init__(self, waves: Sequence[Wave]) -> None:
        self._waves = waves
        self.completed: set[Wave] = set()
        self.stopped = threading.Event()
        self.is_interrupted = False
        self._failures: dict[Wave, errors.KubeforgeError] = {}
        self._restored: set[Wave] = set()
        self._revert_problems: list[str] = []

    @contextlib.contextmanager
    def recording_failure(self, wave: Wave, revert: Callable[[Wave], None] | None = None) -> Iterator[None]:
        """If the block fails, stop the rollout and then revert the wave. The error passes on."""
        try:
            yield
        except (errors.ConvergeError, errors.VerifyError) as error:
            self._failures.setdefault(wave, error)
            self.stopped.set()
            self.completed.discard(wave)
            if revert and not self.is_interrupted:
                self._revert(wave, revert)
            raise
        except Exception:
            self.stopped.set()
            raise

    def _revert(self, wave: Wave, revert: Callable[[Wave], None]) -> None:
        try:
            revert(wave)
        except (errors.ConvergeError, errors.VerifyError) as error:
            self._revert_problems.append(error.message)
        else:
            self._restored.add(wave)

    @property
    def is_partly_changed(self) -> bool:
        """Whether the rollout has failed, and left a change on some machine."""
        return bool(self._failures and (self.completed or self._failures.keys() - self._restored))

    def split_names(self) -> tuple[list[str], list[str]]:
        """Return the machines that are done, and all others."""
        completed = self.completed.copy()
        return self._names(completed), self._names(set(self._waves) - completed)

    def raise_first_failure(self, description: str) -> None:
        """Raise it, if there is one, with a hint that says which machines are changed."""
        if not self._failures:
            return
        (_, error), *later_failures = self._failures.items()
        # A failed step's own hint is to resume at that step, which is wrong after a revert.
        keeps_hint = isinstance(error, errors.VerifyError) or self._revert_problems or not self._restored
        hints = [error.hint] if keeps_hint and error.hint else []
        if others := self._names(
            {wave for wave, other in later_failures if not isinstance(other, Cancelled)}
        ):
            hints.append(f"{', '.join(others)} failed too")
        if problems := "; ".join(self._revert_problems):
            hints.append(f"the previous configuration did not come back either ({problems})")
        if restored := ", ".join(self._names(self._restored)):
            hints.append(
                f"the previous configuration is restored on {restored}; "
                "fix the cause and run the command again"
            )
        groups = {
            "done": self.completed,
            "untouched": set(self._waves) - self.completed - self._failures.keys(),
        }
        summary = "; ".join(
            f"{title}: {', '.join(self._names(waves))}" for title, waves in groups.items() if waves
        )
        hints.append(f"{description} stopped here ({summary or 'no other machine is affected'})")
        error.hint = "; ".join(hints)
        raise error

    def _names(self, waves: Container[Wave]) -> list[str]:
        return [name for wave in self._waves if wave in waves for name in wave.machines]
