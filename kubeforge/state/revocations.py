"""The state's record of revoked node credentials, which outlasts a restore of the datastore.

The API servers enforce a copy of it; see `control_plane.api.node_credentials`.
"""

from collections.abc import Mapping
from pathlib import Path

import msgspec
from cryptography import x509

from control_plane.api import node_credentials
from control_plane.api.node_credentials import Revocation
from kubeforge import errors
from kubeforge.state import local as states


def _record_path(state: states.ClusterState) -> Path:
    return state.pki_dir / "revocations.json"


def shared_proxy_marker(state: states.ClusterState) -> Path:
    """Exists from when kube-proxy's shared certificates are replaced until they are revoked."""
    return state.pki_dir / "shared-kube-proxy"


def read(state: states.ClusterState) -> dict[str, Revocation]:
    """Return the entries by node.

    Raises: errors.StateError if the record is damaged.
    """
    path = _record_path(state)
    try:
        return node_credentials.parse_revocations(msgspec.json.decode(path.read_bytes(), type=dict[str, str]))
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{path} is damaged: {error}", hint="fetch it again with: kubeforge state pull --force"
        ) from error


def add(state: states.ClusterState, entries: Mapping[str, Revocation]) -> None:
    """Record the entries that are newer than the state's."""
    if merged := node_credentials.merge_revocations(read(state), entries):
        text = msgspec.json.encode(node_credentials.format_revocations(merged))
        states.write_atomic(_record_path(state), msgspec.json.format(text) + b"\n")


def issue_time(certificate: x509.Certificate) -> int:
    """Return when a certificate was issued, in POSIX seconds, as the API server sees it."""
    return int(certificate.not_valid_before_utc.timestamp()) + node_credentials.BACKDATE_SECONDS


def was_revoked(certificate: x509.Certificate, revocation: Revocation | None) -> bool:
    """Return whether a certificate stays invalid even once a machine has its node's name again."""
    return revocation is not None and issue_time(certificate) <= revocation.time
