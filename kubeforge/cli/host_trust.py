"""Makes this process and the programs that it starts trust `trusted_cas` besides the system's CAs."""

import hashlib
import os
from pathlib import Path

from control_plane.lib.tls import trust
from kubeforge import paths
from kubeforge.config import schema, trusted_cas
from kubeforge.software.bundle import pip_settings
from kubeforge.state import local as states

_VARIABLES = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE")
"""They replace the system's CAs: the first for OpenSSL, Go and uv, the second for pip and cloud SDKs."""

_replaced: dict[str, str] = {}
"""The user's own values, while ours are set."""


def apply(settings: schema.ClusterSettings) -> None:
    """Set the variables, or restore the user's own once the setting is gone."""
    for name in _VARIABLES:
        if settings.trusted_cas:
            own_file = _replaced.setdefault(name, os.environ.get(name, ""))
            os.environ[name] = str(_write_bundle(own_file, trusted_cas.to_pem(settings.trusted_cas)))
        elif _replaced.get(name):
            os.environ[name] = _replaced.pop(name)
        elif name in _replaced:
            del os.environ[name], _replaced[name]


def _write_bundle(own_file: str, added: str) -> Path:
    # The variables take precedence over pip's `cert`, which its index may need.
    pip_file = os.path.expanduser(pip_settings.read(os.environ).get("cert", ""))
    pip_cas = [Path(pip_file).read_bytes()] if os.path.isfile(pip_file) else []
    content = b"\n".join((trust.read_system_bundle(own_file), *pip_cas, added.encode()))
    path = paths.cache_root() / "trusted-cas" / f"{hashlib.sha256(content).hexdigest()[:16]}.pem"
    states.write_atomic(path, content)
    return path
