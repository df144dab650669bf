"""`kubeforge plan`: walks the steps of `up` on a copy of the state, and changes nothing.

New keys are created in the copy and discarded, and Ansible runs in check mode.
"""

import contextlib
import datetime
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from kubeforge import api_session, errors
from kubeforge.addons import dns_policies
from kubeforge.change import executor
from kubeforge.change.plan import Plan
from kubeforge.change.step import Context
from kubeforge.commands import up
from kubeforge.commands.results import LeftOut, Original, Provided
from kubeforge.commands.steps.preflight import Findings
from kubeforge.commands.steps.upgrade import NewRelease
from kubeforge.config import network_plugins
from kubeforge.consent import Consent
from kubeforge.converge import ansible, selection
from kubeforge.inventory.model import Inventory
from kubeforge.membership import recognition
from kubeforge.progress import StepReporter
from kubeforge.rollout import waves
from kubeforge.rollout.machine_updates import Selection
from kubeforge.state import journal, volume_keys
from kubeforge.state import local as states

_COPIED_DIRECTORIES = ("pki", "files", "ansible", "machines")


class Preview(msgspec.Struct, frozen=True):
    """A plan with all details. `left_out` names the machines outside `--limit` that have changes too."""

    plan: Plan
    left_out: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    @property
    def migration(self) -> list[str]:
        return [str(step) for step in (self.plan.find(Findings) or Findings()).migration]

    @property
    def stages(self) -> tuple[str, ...]:
        """The steps that come before those of the `migration`."""
        return () if (self.plan.find(Findings) or Findings()).resumes else self.plan.steps

    @property
    def upgrade_order(self) -> list[str]:
        """The waves of an upgrade, each with what restarts in it."""
        services = {
            name: [item.text for item in items if item.text.startswith(("restart ", "reload "))]
            for name, items in self.plan.machines
        }
        release = self.plan.find(NewRelease)
        return waves.describe_waves(release.pending.waves, services) if release else []


def run(
    inventory: Inventory,
    state: states.ClusterState,
    now: datetime.datetime,
    progress: Callable[[str, str], None],
    *,
    after_adoption: bool = False,
    scope: selection.Scope = selection.Scope(),  # noqa: B008
    allows_pod_restarts: bool = False,
    packages: Selection = "",
) -> Preview:
    """Return the plan. With `after_adoption`, it is that of the `up` which ends an open adoption.

    The changes to machines are those before a migration, or those of its current step.

    Raises: errors.KubeforgeError with the refusals that `up` would not ask about, or has no flag for.
    """
    if not after_adoption:
        journal.require_allowed(state, "plan")
    if inventory.settings.backup.volumes:
        volume_keys.require_passphrase(state)
    with temporary_copy(state) as copy:
        recognition.release_host_keys(inventory, copy)
        given = Consent(pod_restarts=allows_pod_restarts)
        context = Context(state=copy, reporter=StepReporter(progress), now=now, consent=given, scope=scope)
        context = up.begin(context, inventory, up.STEPS, packages=packages, may_migrate=True, previews=True)
        context.results.add(Original(state))
        plan = executor.preview(context, up.opening_plan(context))
    is_running = len(context.results[Provided].absent) < len(inventory.machines)
    warnings = (*plan.warnings, *(dns_warnings(plan.inventory, state) if is_running else ()))
    return Preview(executor.assess(plan, state, context.report), context.results[LeftOut].names, warnings)


def dns_warnings(inventory: Inventory, state: states.ClusterState) -> tuple[str, ...]:
    """Return the warning about NetworkPolicies that block DNS. Other items report an unavailable API."""
    if network_plugins.needs_dns_pods(inventory.settings) and state.super_admin_kubeconfig.exists():
        with contextlib.suppress(api_session.ApiError):
            return tuple(
                api_session.run(
                    state,
                    lambda api: dns_policies.find_warnings(api, inventory),
                    patience=api_session.Patience.BRIEF,
                )
            )
    return ()


@contextlib.contextmanager
def temporary_copy(state: states.ClusterState) -> Iterator[states.ClusterState]:
    """Yield a temporary copy of the state. The bundle is omitted, because it comes from the cache."""
    with tempfile.TemporaryDirectory(prefix="kubeforge-plan-") as name:
        state_copy = states.ClusterState(Path(name) / "state")
        state_copy.root.mkdir(mode=0o700)
        if state.exists():
            for entry in state.root.iterdir():
                if entry.name in _COPIED_DIRECTORIES:
                    shutil.copytree(entry, state_copy.root / entry.name)
                elif entry.is_file() and entry.name != "lock":
                    shutil.copy2(entry, state_copy.root / entry.name)
        try:
            yield state_copy
        except errors.MachineError as error:
            error.hint = error.hint.replace(str(state_copy.known_hosts), str(state.known_hosts))
            raise
        finally:
            ansible.drop_ssh_connections(state_copy)
