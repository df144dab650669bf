"""Asks the control-plane machines what the backup target holds, and has them take the backups that are due.

The machines read the target, because the admin host may lack the route or the credentials. Each backup
carries a digest of the control-plane machines, keys and target that it was taken with. So the target itself
shows whether one is due, whichever run was interrupted.
"""

import datetime
import hashlib
from collections.abc import Callable, Collection, Sequence

import msgspec

from control_plane.api import meta
from control_plane.lib import cron
from control_plane.lib.datastore_files import listing, proofs, record, retention
from control_plane.lib.s3 import bucket
from kubeforge import errors, fan_out
from kubeforge.config import backups
from kubeforge.converge import backups as variables
from kubeforge.inventory import members, model
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import encryption_keys
from kubeforge.state import local as states

STATE_DIRECTORY = "/var/lib/kubeforge/cluster-backup"
RUN_TIME = datetime.timedelta(hours=1)
"""How long a run may take. Only then is its backup overdue."""
_UNIT = "cluster-backup.service"
_PUBLIC_KEYS = ("ca.crt", "etcd/ca.crt", "front-proxy-ca.crt", "sa.pub")


class View(msgspec.Struct, frozen=True):
    """The target as one machine sees it.

    There is no `found` if the machine is `unreachable`, or if no `up` of this release has set it up. In the
    second case, `unchecked_file` is the newest backup in its directory.
    """

    machine: str
    found: listing.Listing | None = None
    unreachable: str = ""
    unchecked_file: str = ""


def read_views(
    inventory: model.Inventory, state: states.ClusterState, machines: Sequence[model.Machine]
) -> list[View]:
    """Ask machines, which have connection details, about the target."""
    name, target = inventory.settings.name, inventory.settings.backup.machine_target

    def read(machine: model.Machine) -> View:
        flags = {
            "cluster-name": name,
            "hostname-override": machine.name,
            "target": target,
            "store-config": "/etc/kubernetes/pki/backup-store.json",
            "state-directory": STATE_DIRECTORY,
        }
        script = (
            t"if grep -qs {STATE_DIRECTORY} /etc/systemd/system/{_UNIT}; "
            t"then exec /opt/kubeforge/venv/bin/cluster-backup --list "
            t"{[f'--{flag}={value}' for flag, value in flags.items()]}; fi; "
            t"ls {target} 2>/dev/null || true"
        )
        try:
            output = _run(machine, state, script)
            if output.startswith("{"):
                return View(machine.name, msgspec.json.decode(output, type=listing.Listing))
        except (ssh.ScriptFailed, msgspec.DecodeError) as error:
            now = datetime.datetime.now(datetime.UTC)
            return View(machine.name, listing.Listing(time=now, error=f"cluster-backup has failed: {error}"))
        except ssh.Unreachable as error:
            return View(machine.name, unreachable=str(error))
        names = retention.backups_of(name, output.splitlines())
        return View(machine.name, unchecked_file=f"{machine.name}:{target}/{names[-1]}" if names else "")

    return fan_out.run(read, machines)


def _run(
    machine: model.Machine,
    state: states.ClusterState,
    script: shell.Script,
    seconds: float = ssh.SCRIPT_TIMEOUT_SECONDS,
) -> str:
    with ssh.connect(machine, state.known_hosts) as client:
        return ssh.run_as_root(client, machine, script, timeout=seconds)


def find_problem(settings: backups.BackupSettings, machine: str, found: listing.Listing) -> str:
    """Say why a machine finds no intact and recent backup in the target, or return nothing. Pure."""
    if found.error:
        return f"{machine} cannot read the backup target: {found.error}"
    if not found.file:
        target = settings.machine_target
        return f"there is no backup in {target}" + (
            "" if target.startswith(bucket.SCHEME) else f" on {machine}"
        )
    if not found.manifest:
        return f"the newest backup, {found.file}, is damaged: {found.damage}"
    schedule = cron.parse(backups.to_cron(settings.schedule), last_weekday=7)
    due = schedule.next_run_time(meta.parse_time(found.manifest.time))
    if due and due + RUN_TIME < found.time:
        return f"the backup of {record.format_time(due)} is overdue; the newest is {found.file}"
    return ""


def setup_digest(inventory: model.Inventory, state: states.ClusterState) -> str:
    """Return a digest that changes with the control-plane machines, the keys and the target."""
    holders = sorted(
        (member.name, member.address, member.roles)
        for member in members.read(state).values()
        if member.roles != ("workers",)
    )
    paths = [*(state.pki_dir / name for name in _PUBLIC_KEYS), variables.encrypted_keys_path(state)]
    keys = [encryption_keys.read(state), *(path.read_bytes() for path in paths if path and path.exists())]
    settings = inventory.settings
    setup = (holders, keys, settings.datastore, settings.backup.machine_target, settings.backup.s3)
    return hashlib.sha256(msgspec.json.encode(setup)).hexdigest()[:16]


def take_due_backups(
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: Callable[[str, str], None],
    limit: Collection[str] | None = None,
) -> list[str]:
    """Have the control plane back up unless the target is up to date, and return the new backups.

    `inventory` has connection details, and the settings that the machines have.

    Raises: errors.ConvergeError unless every machine then finds a current backup.
    """
    settings, setup, current = inventory.settings.backup, setup_digest(inventory, state), members.read(state)
    is_bucket = settings.machine_target.startswith(bucket.SCHEME)

    def is_due(view: View) -> bool:
        if (found := view.found) is None:
            return bool(view.unreachable)
        if found.file in disproved_files:
            return True
        is_same_setup = found.manifest and found.manifest.setup == found.setup == setup
        return not is_same_setup or bool(find_problem(settings, view.machine, found))

    def take(machine: model.Machine) -> None:
        script = (
            t"mkdir -p -m 700 {STATE_DIRECTORY} && cd {STATE_DIRECTORY} && echo {setup} >{listing.SETUP_FILE}"
        )
        if not is_bucket or machine is due[0]:
            progress(machine.name, f"backing up to {settings.machine_target}")
            # The next listing says why a run has failed.
            script += t" && touch {listing.REQUEST_FILE} && {{ systemctl start {_UNIT} || true; }}"
        _run(machine, state, script, RUN_TIME.total_seconds())

    machines = [
        machine
        for machine in inventory.control_plane
        if settings.schedule and machine.name in current and (limit is None or machine.name in limit)
    ]
    views = read_views(inventory, state, machines)
    # The proof of a new backup runs in the background, and must not decide this command's result.
    disproved_files = {
        found.file
        for view in views
        if (found := view.found) and (failed_proof := proofs.summarize(found.proofs).failed)
        if found.file.endswith(failed_proof.backup)
    }
    earlier_files = {view.found.file for view in views if view.found}
    # `systemctl start` only waits for a run that has begun, which may have the previous setup.
    for _ in range(2):
        due = [machine for machine, view in zip(machines, views, strict=True) if is_due(view) and view.found]
        if not due or any(view.found and view.found.error for view in views):
            break
        fan_out.outcomes(take, due, expected=ssh.Unreachable)
        views = read_views(inventory, state, machines)
        if any(is_due(view) and view.found and view.found.failure for view in views):
            break
    if failed := [view for view in views if is_due(view)]:
        raise errors.ConvergeError(
            "\n".join(dict.fromkeys(_describe_failure(settings, view) for view in failed)),
            hint=_failure_hint(inventory),
        )
    return sorted({view.found.file for view in views if view.found} - earlier_files)


def _describe_failure(settings: backups.BackupSettings, view: View) -> str:
    if (found := view.found) is None:
        return f"no backup was taken on {view.unreachable}"
    if found.failure and not found.error:
        return f"the backup on {view.machine} failed: {found.failure.reason}"
    return find_problem(settings, view.machine, found) or f"{view.machine} finds no new backup in the target"


def _failure_hint(inventory: model.Inventory) -> str:
    remedy = "see: kubeforge logs -u cluster-backup"
    if location := variables.storage_location(inventory):
        remedy = "check backup.target and backup.s3, whose credentials must list, put, get and delete objects"
        if location.proxy:
            remedy += "; if the storage is not behind the proxy, add its host to http_proxy.no_proxy"
    return f"the cluster is running; correct this, and run kubeforge up again; {remedy}"


def back_up_after_change(
    inventory: model.Inventory, state: states.ClusterState, progress: Callable[[str, str], None]
) -> list[str]:
    """Like `take_due_backups`, but return warnings, for a command whose own work is done."""
    try:
        take_due_backups(inventory, state, progress)
    except errors.ConvergeError as error:
        return [f"{line}; kubeforge up tries again" for line in error.message.splitlines()]
    return []
