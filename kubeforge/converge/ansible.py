"""Runs ansible-playbook as a subprocess and streams its events.

It gets its own configuration; the user's SSH settings arrive as host variables. On an interrupt it is asked
to stop and then killed. It never outlives this process.
"""

import configparser
import contextlib
import hashlib
import io
import os
import shlex
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TextIO

import msgspec

from kubeforge import child_processes, errors, fan_out, resources, vault_values
from kubeforge.converge import events
from kubeforge.inventory import model, ssh_options
from kubeforge.ssh import jump_hosts, masters, processes, trust
from kubeforge.state import local as states
from kubeforge.state import run_logs

type OnEvent = Callable[[events.Event], None]
GRACE_SECONDS = 10.0
"""Seconds that an interrupted ansible-playbook gets to exit."""
_KILL_WAIT_SECONDS = 3.0
"""Seconds to wait after SIGKILL. Zombies stay in the group, and a container's init may never reap them."""
_CONTROL_PATH = "%(directory)s/%%C"
_SSH_ARGUMENTS = (
    "-o ControlMaster=auto -o ControlPersist=60s -o ServerAliveInterval=5 -o ServerAliveCountMax=3 "
    + shlex.join(ssh_options.NON_INTERACTIVE_ARGS)
)
_QUICK_START = str(Path(__file__).with_name("quick_start.py"))


class PlaybookResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a playbook run."""

    code: int
    failures: tuple[events.Failure, ...]
    summary: events.Summary
    log: Path


def render_ansible_cfg(state: states.ClusterState, machines: int) -> str:
    """Return ansible.cfg for this cluster; one SSH connection a machine, kept open between tasks and runs."""
    config = configparser.ConfigParser(interpolation=None)
    config["defaults"] = {
        "roles_path": str(resources.path("roles")),
        "callback_plugins": str(Path(__file__).with_name("callback")),
        "stdout_callback": "kubeforge_events",
        "callbacks_enabled": "kubeforge.machine.preload,kubeforge.machine.resident",
        "forks": str(min(max(machines, 2), 64)),
        "gathering": "explicit",
        "pipelining": "True",  # A local connection with a sudo password passes no input without it.
        "host_key_checking": "True",
        "retry_files_enabled": "False",
        "interpreter_python": "/usr/bin/python3",
        "nocows": "True",
        "deprecation_warnings": "False",
        "localhost_warning": "False",
        "timeout": "15",
        "internal_poll_interval": "0.01",
    }
    config["ssh_connection"] = {
        "pipelining": "True",
        "ssh_args": f"{_SSH_ARGUMENTS} {shlex.join(ssh_options.pinning_args(state.known_hosts))}",
        "control_path_dir": str(ssh_control_directory(state)),
        "control_path": _CONTROL_PATH,
        "retries": "1",
    }
    buffer = io.StringIO()
    config.write(buffer)
    return buffer.getvalue()


def ssh_control_directory(state: states.ClusterState) -> Path:
    """Return the directory for SSH control sockets."""
    name = hashlib.sha256(os.fsencode(state.root)).hexdigest()[:8]
    return Path(processes.socket_root()) / f"kubeforge-{os.getuid()}" / name


def create_ssh_control_directory(state: states.ClusterState) -> None:
    """Create the directory for SSH control sockets.

    Raises: errors.StateError if that fails, or if another user owns it and could take over connections.
    """
    directory = ssh_control_directory(state)
    hint = f"remove {directory.parent}, or set TMPDIR to a writable directory with a short name"
    try:
        states.make_dir(directory)
        owner = directory.parent.lstat().st_uid
    except OSError as error:
        raise errors.StateError(f"cannot create {directory}: {error.strerror}", hint=hint) from error
    if owner != os.geteuid():
        raise errors.StateError(f"{directory.parent} belongs to another user", hint=hint)


def drop_ssh_connections(state: states.ClusterState) -> None:
    """Drop persistent SSH connections, because the addresses may now belong to other machines."""
    masters.close_idle()
    states.remove_tree(ssh_control_directory(state))


@contextlib.contextmanager
def share_connections(
    machines: Iterable[model.Machine], state: states.ClusterState
) -> Iterator[dict[str, object]]:
    """Yield the extra variables with which a playbook uses our idle connections, and does not log in."""
    with masters.lend_idle(machines, state.known_hosts) as sockets:
        paths = {name: str(path) for name, path in sockets.items()}
        lookup = f"{{{{ kubeforge_sockets.get(inventory_hostname, '{_CONTROL_PATH}') }}}}"
        yield {"kubeforge_sockets": paths, "ansible_control_path": lookup}


def _write_host_key_options(hosts: Sequence[model.Machine], state: states.ClusterState) -> Path:
    """Write an inventory without hosts, whose variables make ssh check each host's key as our logins do.

    The generated inventory cannot hold them, because the user's known_hosts files change without an `up`.
    """
    directory = state.ansible_dir / "host-keys"
    remote_hosts = [host for host in hosts if not host.is_admin_host]
    checks = fan_out.run(lambda host: trust.options(host, state.known_hosts), remote_hosts, limit=16)
    for host, options in zip(remote_hosts, checks, strict=True):
        others = host.variables.get("ansible_ssh_args") or _SSH_ARGUMENTS
        variables = msgspec.json.encode({"ansible_ssh_args": f"{shlex.join(options)} {others}"})
        states.write_atomic(directory / "host_vars" / f"{host.name}.json", variables)
    states.write_atomic(directory / "inventory.yml", "all: {}\n")
    return directory / "inventory.yml"


def run(
    playbook: str,
    state: states.ClusterState,
    machines: int,
    on_event: OnEvent,
    *,
    arguments: Sequence[str] = (),
    log_name: str = "converge",
    secrets: Mapping[str, str] | None = None,
    inventory_file: Path | None = None,
    hosts: Sequence[model.Machine] = (),
) -> PlaybookResult:
    """Run `playbook` (a path such as `playbooks/site.yml`) on `inventory_file`, or the generated inventory.

    `secrets` are environment variables that it reads passwords from. `hosts` are the inventory's machines.

    Raises: errors.ConvergeError when ansible-playbook cannot be started or ends without telling why.
    """
    states.write_atomic(state.ansible_dir / "ansible.cfg", render_ansible_cfg(state, machines))
    create_ssh_control_directory(state)
    log_path = run_logs.rotate_log(state, log_name)
    playbook_program = Path(sysconfig.get_path("scripts")) / "ansible-playbook"
    command = [
        str(playbook_program),
        "-i",
        str(inventory_file or state.ansible_dir / "inventory.yml"),
        *(("-i", str(_write_host_key_options(hosts, state))) if hosts else ()),
        *arguments,
        str(resources.path(playbook)),
    ]
    read_end, write_end = os.pipe()
    # Do not pass on the user's Ansible and Python settings.
    environment = {k: v for k, v in os.environ.items() if not k.startswith(("ANSIBLE_", "PYTHON"))}
    environment |= {
        **(secrets or {}),
        **jump_hosts.ssh_environment(),
        "ANSIBLE_CONFIG": str(state.ansible_dir / "ansible.cfg"),
        "KUBEFORGE_EVENTS_FD": str(write_end),
        "LC_ALL": "en_US.UTF-8" if sys.platform == "darwin" else "C.UTF-8",
        "PYTHONUTF8": "1",
        # A local connection runs the machine's programs with this PATH.
        "PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/local/sbin:/usr/sbin:/sbin",
    }
    with log_path.open("w", buffering=1, encoding="utf-8") as log:
        log_path.chmod(0o600)
        log.write(f"# {' '.join(command)}\n")
        try:
            playbook_program.stat()
            process = subprocess.Popen(
                [sys.executable, "-P", _QUICK_START, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=(write_end,),
                env=environment,
                start_new_session=True,
            )
        except OSError as error:
            os.close(read_end)
            raise errors.ConvergeError(
                f"ansible-playbook cannot be started: {error}",
                hint="reinstall kubeforge with its dependencies",
            ) from error
        finally:
            os.close(write_end)
        received_events: list[events.Event] = []
        try:
            with (
                os.fdopen(read_end, encoding="utf-8") as pipe,
                child_processes.kill_group_on_parent_death(process.pid),
            ):
                for line in pipe:
                    event = events.parse(line)
                    received_events.append(event)
                    log_event(log, event)
                    on_event(event)
            code = process.wait()
        except BaseException:
            _stop_process_group(process)
            raise
        finally:
            run_logs.hide_vault_values(log_path)  # Ansible writes its own messages there.
    failures = tuple(events.collect_failures(received_events))
    if code and not failures:
        raise errors.ConvergeError(
            f"ansible-playbook exited with code {code} before it reached a machine",
            excerpt="\n".join(log_path.read_text().splitlines()[-15:]),
            log=str(log_path),
        )
    return PlaybookResult(
        code=code, failures=failures, summary=events.summarize_events(received_events), log=log_path
    )


def log_event(log: TextIO, event: events.Event) -> None:
    match event.event:
        case "play":
            log.write(f"\nPLAY {event.name}\n")
        case "task":
            log.write(f"\n{'HANDLER' if event.handler else 'TASK'} {event.name}\n")
        case "result":
            log.write(f"  {event.status:<11} {event.host}: {event.task} ({event.seconds:.2f} s)\n")
            for key, value in event.output.items():
                log.write(vault_values.hide(f"    {key}: {value}\n"))
        case "retry":
            log.write(f"  retrying    {event.host}, {event.left} left\n")
        case "stats":
            for name, counts in sorted(event.hosts.items()):
                log.write(f"RECAP {name}: {' '.join(f'{key}={value}' for key, value in counts.items())}\n")


def _stop_process_group(process: subprocess.Popen[bytes]) -> None:
    """Stop the whole process group, so that no worker overlaps with the next run."""
    for signal_number in (signal.SIGINT, signal.SIGTERM):
        _signal_group(process, signal_number)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(GRACE_SECONDS)
            break
    deadline = time.monotonic() + _KILL_WAIT_SECONDS
    while _signal_group(process, signal.SIGKILL) and time.monotonic() < deadline:
        time.sleep(0.01)
        process.poll()


def _signal_group(process: subprocess.Popen[bytes], signal_number: int) -> bool:
    """Signal the process group, and return whether it still exists."""
    try:
        os.killpg(process.pid, signal_number)
    except ProcessLookupError, PermissionError:  # macOS raises the latter for a group of zombies
        return False
    return True
