"""`kubeforge restore --namespace`: shows the plan, asks, and runs it."""

import contextlib
import re
import shlex
from collections.abc import Sequence
from pathlib import Path

from control_plane.lib.datastore_files import keys as at_rest
from kubeforge import data_loss, errors
from kubeforge.backups.partial.model import Request
from kubeforge.change.plan import Plan
from kubeforge.cli import common, execution, output
from kubeforge.commands import partial_restore
from kubeforge.consent import Consent
from kubeforge.effects import guard
from kubeforge.inventory.model import Inventory
from kubeforge.state import journal
from kubeforge.state.local import ClusterState
from kubeforge.volumes import transfer
from kubeforge.volumes.agents import Agents

_OBJECT = re.compile(r"[A-Za-z][A-Za-z0-9.-]*/[^/]+(?<!\.tar)")
_NAMESPACE = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
_SYSTEM_NAMESPACES = ("kube-system", "kube-public", "kube-node-lease")


def split_arguments(arguments: Sequence[str]) -> tuple[str, tuple[str, ...]]:
    """Return the backup, if one is named, and the objects. Raises: errors.UsageError."""
    names = tuple(text for text in arguments if _OBJECT.fullmatch(text) and not Path(text).is_file())
    files = [text for text in arguments if text not in names]
    if len(files) > 1:
        raise errors.UsageError(
            f"{' and '.join(files)} are taken for backups", hint="name one backup, and objects as KIND/NAME"
        )
    # The journal's command has to work in any directory.
    return "".join(str(Path(file).absolute()) if Path(file).is_file() else file for file in files), names


def _validate(request: Request, given: Consent) -> None:
    for name in (request.namespace, request.target):
        if not _NAMESPACE.fullmatch(name):
            raise errors.UsageError(f"{name} is not the name of a namespace")
        if name in _SYSTEM_NAMESPACES and not request.names:
            raise errors.UsageError(
                f"{name} has the cluster's own objects, and cannot be restored as a whole",
                hint="name single objects, such as secret/db; kubeforge up recreates the built-in ones",
            )
    if request.keeps_existing and given.replacement:
        raise errors.UsageError("--replace and --keep-existing exclude each other")


def _command(request: Request, given: Consent, key_file: Path | None) -> str:
    """Return the command that continues this restore."""
    values = [
        ("--into", request.target if request.is_renamed else ""),
        ("--at", request.at),
        ("--keys", str(key_file or "")),
        *(("--exclude", name) for name in request.excluded),
    ]
    flags = {
        "--replace": given.replacement,
        "--keep-existing": request.keeps_existing,
        "--cluster-objects": request.cluster_objects,
        "--without-unreadable": request.without_unreadable,
        "--start-empty": given.empty_datastore,
        guard.FLAG: given.downtime,
        data_loss.FLAG: given.data_loss,
    }
    words = [
        "kubeforge",
        "restore",
        *filter(None, [request.file]),
        "--namespace",
        request.namespace,
        *request.names,
    ]
    words += (word for option in values if option[1] for word in option)
    return shlex.join([*words, *(flag for flag, is_set in flags.items() if is_set)])


def run(
    inventory: Inventory,
    state: ClusterState,
    request: Request,
    given: Consent,
    *,
    keys: at_rest.Keys | None = None,
    key_file: Path | None = None,
    yes: bool = False,
    dry_run: bool = False,
) -> None:
    """Raises: errors.KubeforgeError."""
    _validate(request, given)
    agents, command = Agents(inventory, state), _command(request, given, key_file)
    with contextlib.nullcontext() if dry_run else common.working(inventory, state, "restore") as held:
        if not dry_run and journal.entries(state, journal.VOLUMES):
            with contextlib.closing(common.create_reporter()) as view:
                transfer.Runner(agents, view).settle()
        observed = partial_restore.observe(
            agents,
            request,
            command,
            given,
            lambda text: common.print_warnings([text]),
            keys=keys,
            holds_lock=not dry_run,
        )
        common.print_lines(partial_restore.describe(observed, common.now()))
        plan = partial_restore.plan(agents, observed)
        if dry_run:
            for error in (refusal.error for refusal in plan.refusals if not given.lifts(refusal)):
                common.print_lines([f"This would be refused: {error.message}", f"hint: {error.hint}"])
            return

        def confirm(agreed: Consent) -> tuple[Plan, Consent]:
            return execution.confirm(state, agreed, plan), agreed

        confirmed, agreed = execution.asking(confirm, given)
        has_work = bool(observed.decided.writes or observed.selection.transfers)
        if has_work and not (yes or agreed.confirmed or output.confirm("Continue?")):
            common.exit_declined("nothing was changed")
        execution.run(state, held, agreed, confirmed)
    subject = f"{', '.join(request.names)} in the" if request.names else "the"
    common.print_lines(
        [
            f"Restored {subject} namespace {request.target} from {observed.saved.file}."
            if has_work
            else "Nothing was left to restore."
        ]
    )
