"""Lists, imports and exports a node's images with `ctr` over SSH."""

import contextlib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec
import paramiko

from kubeforge import errors, fan_out
from kubeforge.inventory import model
from kubeforge.software.bundle import oci
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, limits, shell
from kubeforge.state import local as states

CTR = t"ctr --namespace k8s.io"
PINNED_LABEL = "io.cri-containerd.pinned"
TIMEOUT_SECONDS = 900.0
"""Seconds that a node may be silent while it unpacks images."""
_TRANSFER_SECONDS = 12 * 3600.0
_MAX_BLOB_BYTES = 1 << 38
_SECTION_SEPARATOR = "--- kubeforge ---"
_UNITS = {"B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}
_LIST_CONTENTS_SCRIPT = t"""set -e
if ! command -v ctr >/dev/null; then echo 'there is no ctr: images are for containerd alone' >&2; exit 1; fi
uname -m
# A containerd from its release archive is not on the PATH, where an older one may be.
program=/proc/$(systemctl show --property MainPID --value containerd 2>/dev/null || true)/exe
[ -e "$program" ] || program=$(command -v containerd || true)
grep -qs {PINNED_LABEL} "$program" && echo pins || echo pins not
for what in 'images list' 'content list --quiet' 'containers list'; \
do echo {_SECTION_SEPARATOR}; {CTR} $what; done
"""


class NodeImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image on a node, by one of its names; `config` is the ID that the runtime gives it."""

    digest: str
    size: int
    config: str = ""
    pinned: bool = False


class Contents(msgspec.Struct, frozen=True, kw_only=True):
    """The images and blobs in a node's containerd.

    `used` has the image digest of each container. `pins` is whether containerd supports pinned images.
    """

    architecture: str
    pins: bool
    images: Mapping[str, NodeImage]
    blobs: frozenset[str]
    used: tuple[str, ...]


def parse(text: str) -> Contents:
    """Parse the output of `_LIST_CONTENTS_SCRIPT`.

    Source: containerd's `ctr images list`; its CRI names each image by its ID too.
    """
    header, images, blobs, containers = text.split(f"{_SECTION_SEPARATOR}\n")
    architecture, pin_support = header.splitlines()
    rows = [row for line in images.splitlines()[1:] if len(row := line.split()) > 4]
    configs = {digest: name for name, _, digest, *_ in rows if name.startswith("sha256:")}
    by_name = {
        name: NodeImage(
            digest=digest,
            size=_parse_size(size, unit),
            config=configs.get(digest, ""),
            pinned=any(PINNED_LABEL in column for column in others),
        )
        for name, _, digest, size, unit, *others in rows
    }
    container_images = [row[1] for line in containers.splitlines()[1:] if len(row := line.split()) > 2]
    return Contents(
        architecture=oci.ARCHITECTURES.get(architecture, architecture),
        pins=pin_support == "pins",
        images={name: node_image for name, node_image in by_name.items() if not name.startswith("sha256:")},
        blobs=frozenset(blobs.split()),
        used=tuple(by_name[name].digest for name in container_images if name in by_name),
    )


def _parse_size(number: str, unit: str) -> int:
    is_size = unit in _UNITS and re.fullmatch(r"[0-9]{1,18}(\.[0-9]{1,18})?", number)
    return int(float(number) * _UNITS[unit]) if is_size else 0


def read_containerd_contents(client: paramiko.SSHClient, machine: model.Machine) -> Contents:
    """Return the contents of a node's containerd.

    Raises: ssh.Unreachable.
    """
    text = run_script_with_input(client, machine, _LIST_CONTENTS_SCRIPT, ())
    try:
        return parse(text)
    except (ValueError, OverflowError) as error:
        raise ssh.Unreachable(
            machine.name, "its list of images is malformed", "check it with: kubeforge logs -u containerd"
        ) from error


def with_working_containerd(
    machines: Sequence[model.Machine], state: states.ClusterState
) -> list[model.Machine]:
    """Return the machines that are reachable, and whose containerd lists its contents in time."""
    names = set[str]()

    def probe(client: paramiko.SSHClient, machine: model.Machine) -> None:
        ssh.run_as_root(client, machine, t"timeout 30 sh -c {shell.render(_LIST_CONTENTS_SCRIPT)} >/dev/null")
        names.add(machine.name)

    with contextlib.suppress(errors.MachineError):
        run_on_machines(machines, state, probe)
    return [machine for machine in machines if machine.name in names]


def run_on_machines[Result](
    machines: Sequence[model.Machine],
    state: states.ClusterState,
    work: Callable[[paramiko.SSHClient, model.Machine], Result],
    *,
    at_once: int = 32,
) -> dict[str, Result]:
    """Run `work` on all machines in parallel and return the results by name.

    Raises: errors.MachineError naming those where it failed, once the others are done.
    """

    def connect_and_run(machine: model.Machine) -> Result:
        with ssh.connect(machine, state.known_hosts) as client:
            return work(client, machine)

    outcomes = fan_out.outcomes(connect_and_run, machines, expected=ssh.Unreachable, limit=at_once)
    if problems := [outcome.error for outcome in outcomes if outcome.error]:
        raise errors.MachineError([str(error) for error in problems], hint=problems[0].hint)
    return {outcome.item.name: outcome.result() for outcome in outcomes}


def stream_script_output(
    client: paramiko.SSHClient, machine: model.Machine, script: shell.Script
) -> Iterator[bytes]:
    """Yield what a script prints as root.

    Raises: ssh.Unreachable with the last line of what went wrong.
    """
    yield from _stream_root_script(client, machine, script, lambda channel: channel.shutdown_write())


def run_script_with_input(
    client: paramiko.SSHClient, machine: model.Machine, script: shell.Script, chunks: Iterable[bytes]
) -> str:
    """Run a script as root with `chunks` as its input, and return its output.

    Raises: ssh.Unreachable.
    """

    def send(channel: paramiko.Channel) -> None:
        try:
            for chunk in chunks:
                channel.sendall(chunk)
            channel.shutdown_write()
        except OSError:
            if not channel.exit_status_ready():  # a script that exited reports its own error
                raise

    output = _stream_root_script(client, machine, script, send, limits.MAX_OUTPUT_BYTES)
    return b"".join(output).decode(errors="replace")


def _stream_root_script(
    client: paramiko.SSHClient,
    machine: model.Machine,
    script: shell.Script,
    send_input: Callable[[paramiko.Channel], None],
    max_bytes: float = _MAX_BLOB_BYTES,
) -> Iterator[bytes]:
    command, password = shell.wrap_as_root(machine, shell.with_path(script))
    try:
        remote_command = framing.Command(client, command, TIMEOUT_SECONDS)
        remote_command.limit(_TRANSFER_SECONDS, max_bytes)
        remote_command.send(password)
        send_input(remote_command.channel)
        while chunk := remote_command.stdout.read1(1 << 18):
            yield chunk
        code, problem = remote_command.wait_for_exit()
    except (OSError, EOFError, paramiko.SSHException) as error:
        if ssh.is_local_error(client, error):
            raise errors.BundleError(f"an image archive cannot be read: {error}") from error
        raise ssh.Unreachable(
            machine.name, f"the connection broke: {str(error) or type(error).__name__}", "try again"
        ) from error
    if code:
        last_line = (problem.strip().splitlines() or [f"exit code {code}"])[-1]
        raise ssh.Unreachable(
            machine.name, last_line, "check its containerd with: kubeforge logs -u containerd"
        )
