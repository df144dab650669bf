"""The archives on control-plane machines, over SSH: `/etc/kubeforge/state/<revision>-<digest>.tar.gz`."""

import base64
from string.templatelib import Template

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.remote_state import archive
from kubeforge.ssh import client as ssh
from kubeforge.state import identity

DIRECTORY = "/etc/kubeforge/state"
_STATUS_SCRIPT = (
    t"cat /etc/kubeforge/machine.json 2>/dev/null | tr -d '\\n'; echo; ls {DIRECTORY} 2>/dev/null || true"
)


class StoredState(msgspec.Struct, frozen=True):
    """The cluster that a machine belongs to, and its newest archive."""

    cluster: identity.Cluster | None = None
    revision: archive.Revision | None = None


as_root = ssh.run_as_root


def _write_script(directory: str, file: str) -> Template:
    # Write atomically, and delete older archives only once the new one is in place.
    return t"""set -e
umask 077
mkdir -p {directory}
base64 -d >{directory}/.new
sync {directory}/.new
mv {directory}/.new {directory}/{file}
for old in {directory}/*.tar.gz*; do [ "$old" = {directory}/{file} ] || rm -f "$old"; done
"""


def read_status(client: paramiko.SSHClient, machine: model.Machine) -> StoredState:
    """Read a machine's cluster identity and newest revision.

    Raises: ssh.Unreachable.
    """
    identity_json, *files = as_root(client, machine, _STATUS_SCRIPT).splitlines() or [""]
    revisions = [revision for file in files if (revision := archive.parse_revision(file))]
    try:
        cluster = msgspec.json.decode(identity_json, type=identity.Machine).cluster if identity_json else None
    except msgspec.DecodeError:
        cluster = None
    return StoredState(cluster, max(revisions, default=None))


def read(client: paramiko.SSHClient, machine: model.Machine, revision: archive.Revision) -> bytes:
    """Download a revision's archive.

    Raises: ssh.Unreachable; errors.StateError when it is damaged.
    """
    text = as_root(client, machine, t"base64 -w0 {DIRECTORY}/{revision.file_name}")
    try:
        return base64.b64decode(text, validate=True)
    except ValueError as error:
        raise errors.StateError(f"{machine.name}: {DIRECTORY}/{revision.file_name} is damaged") from error


def write(
    client: paramiko.SSHClient, machine: model.Machine, revision: archive.Revision, data: bytes
) -> None:
    """Upload a revision's archive and delete older ones.

    Raises: ssh.Unreachable.
    """
    script = _write_script(DIRECTORY, revision.file_name)
    as_root(client, machine, script, base64.b64encode(data).decode())
