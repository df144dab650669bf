"""Puts base trees on machines, and removes them. These are shell scripts, because there is no Python yet.

A machine's first tree gets the link /opt/kubeforge/bin at once. Units name their tree, so a rollout moves
them to the next one in waves. The link follows when the cluster has passed its checks.
"""

import hashlib
from collections.abc import Callable
from pathlib import Path
from string.templatelib import Template

import paramiko

from kubeforge import resources
from kubeforge.inventory import model
from kubeforge.software.base_tree import build, contents, locks
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, limits, shell

_TRANSFER_SECONDS = 1800.0
_CHUNK_BYTES = 1 << 20
_IS_INTACT = t"""
[ -e "$tree/complete" ] && "$tree/bin/python3" -IS -c '
import json, os, sys
os.chdir(sys.argv[1])
with open("sizes.json") as file:
    sys.exit(any(os.path.getsize(name) != size for name, size in json.load(file).items()))
' "$tree" 2>/dev/null"""
# Two versions of nft can crash on each other's rules, and iptables has two back ends, so the machine's own
# programs stay in charge if they work. 1.0.1 is the oldest nft that kube-proxy supports, and it needs JSON.
_LINK = Template("""
on_host() { env PATH="$host_path" "$@" 2>/dev/null; }
provide() {
  works=$1; shift
  for path; do
    name=${path##*/}
    if [ "$works" = yes ]; then rm -f "$tree/bin/$name"
    else [ -L "$tree/bin/$name" ] || ln -s "../libexec/$name" "$tree/bin/$name"; fi
  done
}
case $(on_host nft --version) in
  '' | 'nftables v0.'* | 'nftables v1.0.0 '*) provide no nft ;;
  *) provide "$(on_host nft -j list tables >/dev/null && echo yes)" nft ;;
esac
provide "$(on_host iptables --version >/dev/null && echo yes)" "$tree"/libexec/ip*tables*
[ -e "$link/../complete" ] || { ln -sfn "$tree/bin" "$link" && sync -f "$tree"; }
""")
_INSTALL = Template("""
set -e; umask 022
mkdir -p "$root"; rm -rf "$root"/.partial-*
work=$(mktemp -d "$root/.partial-XXXXXX"); trap 'rm -rf "$work"' EXIT
cd "$work"; cat >upload
[ "$(sha256sum <upload)" = "$checksum  -" ] || { echo "the upload is incomplete" >&2; exit 1; }
head -c "$size" upload >busybox; chmod 700 busybox; mkdir tree
tail -c "+$((size + 1))" upload | ./busybox tar -xz -C tree
[ ! -e "$tree" ] || mv "$tree" damaged
mv tree "$tree"; cd "$tree"
bin/python3 -I -c 'import bz2, ctypes, lzma, sqlite3, ssl, uuid, zlib'
bin/haproxy -v; bin/keepalived --version; bin/ip -V; libexec/nft --version; libexec/iptables --version
bin/python3 -I -m compileall -q -j 0 --invalidation-mode unchecked-hash -f lib >&2
sync -f .; : >complete; sync -f .
""")
# /proc shows paths without their links, so only a tree's name is searched for.
_PRUNE = Template("""
if [ -z "$tree" ]; then rm -f "$link"
elif [ -e "$tree/complete" ] && [ "$(readlink "$link")" != "$tree/bin" ]; then
  ln -sfn "$tree/bin" "$link.new" && mv -T "$link.new" "$link"
fi
top=${root%/*}
for other in "$root"/* "$root"/.partial-*; do
  [ -d "$other" ] && [ "$other" != "$tree" ] || continue
  grep -qsF "/${other##*/}/" "$units"/*.service "$units"/*.service.d/*.conf "$top"/venv/pyvenv.cfg \
    "$top"/releases/*/venv/pyvenv.cfg "$top"/releases/*/files/etc/systemd/system/*.service \
    /proc/[0-9]*/maps && continue
  rm -f "$other/complete" && rm -rf "$other"
done
rmdir "$root" "$top" 2>/dev/null
true
""")


def _variables(location: str, **more: str | int) -> Template:
    link = resources.collection_module("protocol").BUNDLED
    values = {"root": contents.ROOT, "tree": location, "link": link, "units": "/etc/systemd/system", **more}
    values["host_path"] = contents.HOST_PATH
    return shell.lines(t"{name}={value}" for name, value in values.items())


def ensure(
    machine: model.Machine, known_hosts: Path, location: str, get_tree: Callable[[], locks.Tree]
) -> bool:
    """Send the tree at `location` unless the machine has it whole, and return whether it was sent.

    Raises: ssh.Unreachable, and what `get_tree` raises.
    """
    with ssh.connect(machine, known_hosts) as client:
        script = t"{_variables(location)}{_IS_INTACT} || {{ echo missing; exit; }}{_LINK}"
        if ssh.run_as_root(client, machine, script).strip() != "missing":
            return False
        _send(client, machine, get_tree())
    return True


def _send(client: paramiko.SSHClient, machine: model.Machine, tree: locks.Tree) -> None:
    unpacker = (tree.directory / build.UNPACKER).read_bytes()
    upload = unpacker + (tree.directory / build.ARCHIVE).read_bytes()
    variables = _variables(
        tree.lock.location, size=len(unpacker), checksum=hashlib.sha256(upload).hexdigest()
    )
    command, password = shell.wrap_as_root(machine, shell.with_path(variables + _INSTALL + _LINK))
    try:
        running = framing.Command(client, command, _TRANSFER_SECONDS)
        running.limit(_TRANSFER_SECONDS, limits.MAX_OUTPUT_BYTES)
        running.send(password)
        try:
            for start in range(0, len(upload), _CHUNK_BYTES):
                running.channel.sendall(upload[start : start + _CHUNK_BYTES])
        except OSError:
            if not running.channel.exit_status_ready():  # Otherwise the script says why it has stopped.
                raise
        running.channel.shutdown_write()
        running.stdout.read()
        code, problems = running.wait_for_exit()
    except (OSError, EOFError, paramiko.SSHException) as error:
        raise ssh.Unreachable(
            machine.name, f"the connection broke: {str(error) or type(error).__name__}", "try again"
        ) from error
    if code:
        reason = "; ".join(problems.strip().splitlines()[-2:]) or f"exit code {code}"
        raise ssh.Unreachable(
            machine.name,
            f"the bundled system packages cannot be installed in {contents.ROOT}: {reason}",
            "check that /opt is writable, has 200 MiB free, and is not mounted with noexec. If the archive "
            f"is damaged, remove {tree.directory} and the cache directory. Then run the command again",
        )


def prune(machine: model.Machine, known_hosts: Path, location: str = "") -> None:
    """Make the tree at `location`, or none, the machine's own, and remove the others that nothing uses.

    Raises: ssh.Unreachable.
    """
    with ssh.connect(machine, known_hosts) as client:
        ssh.run_as_root(client, machine, _variables(location) + _PRUNE)
