"""Shares the pinned SSH host keys, so that only the first admin host trusts a machine on first use.

Any login can add a pin, also without the cluster's lock. So the shared state has a copy from the last push,
and a pull applies only what another admin host has changed in that copy.
"""

from pathlib import Path

from kubeforge.remote_state import archive
from kubeforge.ssh import host_keys
from kubeforge.state import local as states


def _shared_file(state: states.ClusterState) -> Path:
    return state.journal_dir / "known_hosts"


def _read(file: Path) -> bytes:
    return file.read_bytes() if file.exists() else b""


def update_shared_copy(state: states.ClusterState) -> bool:
    """Copy the pins into the shared files, and return whether that changed them."""
    lines = host_keys.plain_entries(_read(state.known_hosts))
    return bool(lines) and states.write_atomic(_shared_file(state), "".join(f"{line}\n" for line in lines))


def merge(state: states.ClusterState, fetched: archive.Files) -> None:
    """Apply the changes in a fetched state, before its files replace the local ones."""
    shared_file = _shared_file(state)
    if (content := fetched.get(str(shared_file.relative_to(state.root)))) is not None:
        old, new = host_keys.plain_entries(_read(shared_file)), host_keys.plain_entries(content)
        host_keys.apply_changes(state.known_hosts, old, new)
