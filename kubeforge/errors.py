"""The errors that users see, with one class for each kind of remedy.

Every error carries `exit_code` (by class, so that scripts can tell kinds apart) and `hint` (what to do now).
The command line prints the message and the hint, never a traceback; that goes into the log file.

| code | meaning |
| --- | --- |
| 0 | done; `plan`: nothing to do |
| 1 | a bug in KubeForge |
| 2 | `plan`: there is something to do |
| 3 | the inventory or the cluster settings are wrong |
| 4 | a machine is unreachable or fails preflight checks, or a change would harm a workload |
| 5 | machines could not be provisioned |
| 6 | the bundle could not be built |
| 7 | converging failed on a machine |
| 8 | the cluster is unhealthy |
| 9 | the state directory is in use, unreadable or missing |
| 10 | the development cluster did not start or rejected its input, or a rehearsal cannot run |
| 11 | `dev --check`: manifests have errors |
| 12 | `plan --rehearse`: the rehearsal found destructive changes |
| 13 | `up --plan`: the saved plan is stale or damaged |
| 64 | the command line is wrong |
| 130 | interrupted |
"""

from collections.abc import Sequence


class KubeforgeError(Exception):
    """The base of all errors that are shown to the user without a traceback."""

    exit_code = 1

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint


class UsageError(KubeforgeError):
    """The command line is invalid."""

    exit_code = 64


class ConfigError(KubeforgeError):
    """The inventory or its cluster settings are invalid. `problems` has one line for each error."""

    exit_code = 3

    def __init__(self, problems: Sequence[str], *, hint: str = "") -> None:
        super().__init__("\n".join(problems), hint=hint)
        self.problems = tuple(problems)


class UnconfirmedChange(ConfigError):
    """The inventory asks for a change with risks, listed in `problems`, that the user has not confirmed."""


class MachineError(KubeforgeError):
    """Machines are unreachable or fail preflight checks. `problems` has one line for each error."""

    exit_code = 4

    def __init__(self, problems: Sequence[str], *, hint: str = "") -> None:
        super().__init__("\n".join(problems), hint=hint)
        self.problems = tuple(problems)


class ProvisionFailed(KubeforgeError):
    """A provider could not create the machines."""

    exit_code = 5


class BundleError(KubeforgeError):
    """Wheels, images or binaries for the machines could not be built or downloaded."""

    exit_code = 6


class ConvergeError(KubeforgeError):
    """A step failed on a machine: `machine`, `step`, the `excerpt` of its output and the whole log's path."""

    exit_code = 7

    def __init__(
        self,
        message: str,
        *,
        machine: str = "",
        step: str = "",
        excerpt: str = "",
        log: str = "",
        hint: str = "",
    ) -> None:
        super().__init__(message, hint=hint)
        self.machine = machine
        self.step = step
        self.output_excerpt = excerpt
        self.log_path = log


class VerifyError(KubeforgeError):
    """The cluster is installed but unhealthy."""

    exit_code = 8


class StateError(KubeforgeError):
    """The cluster's state directory is in use by another run, unreadable or missing."""

    exit_code = 9


class DevError(KubeforgeError):
    """The `kubeforge dev` cluster did not start, or rejected its input, or a rehearsal cannot run."""

    exit_code = 10
