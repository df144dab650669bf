"""Stores timestamped certificate and key pairs, with a symlink to the current one.

Source: k8s.io/client-go/util/certificate/certificate_store.go.
"""

import glob
import logging
import os
from collections.abc import Iterable
from datetime import UTC, datetime

from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.certificates import der_parser as validity

log = logging.getLogger(__name__)


class CertificateStore:
    """The files of one certificate. ``name`` is kubelet-client or kubelet-server."""

    def __init__(self, directory: str, name: str) -> None:
        self._cert_dir = directory
        self._file_prefix = name

    @property
    def current_path(self) -> str:
        return os.path.join(self._cert_dir, f"{self._file_prefix}-current.pem")

    def validity(self) -> validity.Validity | None:
        """Returns the current certificate's validity period, or None if it is missing or unreadable."""
        return _read_validity(self.current_path)

    def repair_current_symlink(self, now: datetime) -> None:
        """Falls back to the newest valid pair if the current one is damaged, as after a power cut."""
        if not os.path.islink(self.current_path) or self.validity() is not None:
            return
        pattern = os.path.join(glob.escape(self._cert_dir), f"{self._file_prefix}-[0-9]*.pem")
        for path in sorted(glob.glob(pattern), reverse=True):
            period = _read_validity(path)
            if period is not None and period.not_before <= now < period.not_after:
                log.error("%s is damaged; using the earlier certificate %s", self.current_path, path)
                atomic_write.symlink(path, self.current_path)
                return
        log.error("%s is damaged, and no earlier certificate is still valid", self.current_path)

    def is_usable(self, now: datetime) -> bool:
        period = self.validity()
        return period is not None and period.not_before <= now < period.not_after

    def covers_subject_alt_names(self, addresses: Iterable[str], hostnames: Iterable[str] = ()) -> bool:
        """Whether the current certificate covers all of the IP addresses and DNS names."""
        try:
            with open(self.current_path, encoding="ascii") as stream:
                return validity.covers_subject_alt_names(stream.read(), addresses, hostnames)
        except OSError, ValueError:
            return False

    def save(self, certificate: str, key: str) -> str:
        """Writes a pair (mode 0600), makes it current and returns the symlink's path."""
        os.makedirs(self._cert_dir, mode=0o750, exist_ok=True)
        timestamp = datetime.now(UTC).strftime("%Y-%m-%d-%H-%M-%S")
        path = os.path.join(self._cert_dir, f"{self._file_prefix}-{timestamp}.pem")
        atomic_write.write(path, (certificate.rstrip("\n") + "\n" + key.rstrip("\n") + "\n").encode("ascii"))
        atomic_write.symlink(path, self.current_path)
        return self.current_path


def _read_validity(path: str) -> validity.Validity | None:
    try:
        with open(path, encoding="ascii") as stream:
            return validity.parse_validity(stream.read())
    except OSError, ValueError:
        return None
