"""The steps of key rotation, as files in the state directory from which any run can resume.

`begin` distributes the new key, `use` switches to it, and `forget` removes the old one once nothing needs it.
`commands.rotation` applies each step to all machines before the next begins. The journal reads these files.
"""

from collections.abc import Callable
from typing import Protocol

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from control_plane.lib.tls import certificates
from kubeforge import errors
from kubeforge.pki import desired_certificates, encryption
from kubeforge.state import encryption_keys, journal
from kubeforge.state import local as states

SERVICE_ACCOUNT_KEY = "sa.key"
ADOPTED_SERVICE_ACCOUNT_KEYS = "sa-adopted.pub"
"""Further public keys that an adopted cluster trusted. The next rotation removes them."""
_NEXT_KEY, _OLD_KEY = "sa-next.key", "sa-old.key"
_CROSS_CERTIFICATE_FILE = "ca-link.crt"


class Rotation(Protocol):
    """A key that can be rotated."""

    def begin_rotation(self) -> None: ...

    def is_new_key_active(self) -> bool:
        """Return whether the new key is in use, or will be after the next `up`."""

    def activate_new_key(self) -> None: ...

    def remove_old_key(self) -> None:
        """Remove the old key. Repeated calls do nothing."""


class CleanupMarker:
    """A marker file for the last step, whose interruption would otherwise be undetectable."""

    def __init__(self, state: states.ClusterState, key_name: str) -> None:
        self._marker_path = state.pki_dir / journal.CLEANUP_MARKER_FILE
        self._key_name = key_name

    def is_in_progress(self) -> bool:
        return self._marker_path.exists() and self._marker_path.read_text() == self._key_name

    def mark_started(self) -> None:
        states.write_atomic(self._marker_path, self._key_name)

    def mark_finished(self) -> None:
        self._marker_path.unlink(missing_ok=True)


class EncryptionKeyRotation:
    """Rotates the encryption-at-rest key. While there are two, the first encrypts."""

    def __init__(self, state: states.ClusterState) -> None:
        self._state = state
        self._key_path = state.pki_dir / encryption.KEY_PATH
        self._marker_path = state.pki_dir / journal.ENCRYPTION_MARKER_FILE

    def load_keys(self) -> tuple[encryption.Key, ...]:
        """Return the keys, starting with the one that encrypts.

        Raises: errors.StateError when Secrets were never encrypted, or the file is damaged.
        """
        try:
            return encryption.read(self._key_path.read_text())
        except FileNotFoundError as error:
            raise errors.StateError(
                "this cluster has no encryption key to rotate",
                hint="enable encryption first: set encryption_at_rest: secretbox, and run kubeforge up",
            ) from error
        except (ValueError, TypeError) as error:
            raise errors.StateError(
                f"{self._key_path} is damaged: {error}", hint="restore it from a backup"
            ) from error

    def begin_rotation(self) -> None:
        keys = self.load_keys()
        states.write_atomic(self._marker_path, "")
        if len(keys) == 1:
            self._write_keys((*keys, encryption.generate_key(f"key{keys[0].rotation_number + 1}")))

    def is_new_key_active(self) -> bool:
        first_key, *other_keys = self.load_keys()
        return all(first_key.rotation_number > other_key.rotation_number for other_key in other_keys)

    def activate_new_key(self) -> None:
        self._write_keys(tuple(sorted(self.load_keys(), key=lambda key: -key.rotation_number)))

    def kept_configuration(self) -> str:
        """Return a configuration that reads what the API servers can once the old key is removed."""
        return encryption.render(self.load_keys()[:1], "none")

    def remove_old_key(self) -> None:
        new_key, *old_keys = self.load_keys()
        if old_keys:
            encryption_keys.retire(self._state, encryption.render(old_keys, "none").encode())
        self._write_keys((new_key,))
        self._marker_path.unlink(missing_ok=True)

    def _write_keys(self, keys: tuple[encryption.Key, ...]) -> None:
        states.write_atomic(self._key_path, encryption.write(keys))


class ServiceAccountKeyRotation:
    """Rotates the service account signing key. The next or previous key is stored beside it."""

    def __init__(self, state: states.ClusterState, algorithm: str = "") -> None:
        self._algorithm = algorithm
        self._key_path, self._next_key_path, self._old_key_path = (
            state.pki_dir / name for name in (SERVICE_ACCOUNT_KEY, _NEXT_KEY, _OLD_KEY)
        )

    def additional_trusted_keys(self) -> tuple[bytes, ...]:
        """Return the keys (PEM) that verify tokens in addition to the signing key."""
        return tuple(path.read_bytes() for path in (self._next_key_path, self._old_key_path) if path.exists())

    def begin_rotation(self) -> None:
        if not self.additional_trusted_keys():
            states.write_atomic(
                self._next_key_path, certificates.key_pem(certificates.generate_key(self._algorithm))
            )

    def is_new_key_active(self) -> bool:
        return not self._next_key_path.exists()

    def activate_new_key(self) -> None:
        # In this order, a run that is killed in between loses no key and is finished by the next.
        if not self._old_key_path.exists():
            states.write_atomic(self._old_key_path, self._key_path.read_bytes())
        states.write_atomic(self._key_path, self._next_key_path.read_bytes())
        self._next_key_path.unlink()

    def load_old_key(self) -> certificates.PrivateKey:
        return certificates.load_key(self._old_key_path.read_bytes())

    def remove_old_key(self) -> None:
        self._old_key_path.with_name(ADOPTED_SERVICE_ACCOUNT_KEYS).unlink(missing_ok=True)
        self._old_key_path.unlink(missing_ok=True)


class CaRotation:
    """Rotates a CA. All certificates in its file are trusted, and the one that matches the key signs.

    The next CA is stored beside it until the old one is removed. The old key cross-signs the new CA and is
    deleted as soon as that takes over. A removed CA's certificate is kept until the API has dropped it too.
    """

    def __init__(
        self,
        state: states.ClusterState,
        path: desired_certificates.Ca,
        create_ca: Callable[[], certificates.CertificateAuthority],
    ) -> None:
        self.ca_name = path
        self._certificates_path, self._key_path = state.pki_dir / f"{path}.crt", state.pki_dir / f"{path}.key"
        self._next_ca_path = state.pki_dir / f"{path}-next.pem"
        self._removed_path = state.pki_dir / f"{path}-removed.pem"
        self._cross_certificate_path = state.pki_dir / _CROSS_CERTIFICATE_FILE if path == "ca" else None
        self._create_ca = create_ca

    def begin_rotation(self) -> None:
        if not self._next_ca_path.exists():
            ca = self._create_ca()
            states.write_atomic(self._next_ca_path, ca.pair.key + _to_pem(ca.certificate))
        if self.new_certificate() not in self._trusted_certificates():
            self._write_trusted_certificates(*self._trusted_certificates(), self.new_certificate())

    def is_new_key_active(self) -> bool:
        return self._signing_ca().certificate == self.new_certificate()

    def activate_new_key(self) -> None:
        if self._cross_certificate_path:
            states.write_atomic(
                self._cross_certificate_path,
                certificates.cross_sign(self.new_certificate(), self._signing_ca()),
            )
        states.write_atomic(
            self._key_path, certificates.key_pem(certificates.load_key(self._next_ca_path.read_bytes()))
        )

    def new_certificate(self) -> x509.Certificate:
        """Return the next CA's certificate, which `up` may have signed again since the rotation began."""
        created = x509.load_pem_x509_certificate(self._next_ca_path.read_bytes())
        signing = self._signing_ca().certificate
        is_same_ca = (signing.public_key(), signing.subject) == (created.public_key(), created.subject)
        is_extended = (
            signing.not_valid_before_utc <= created.not_valid_before_utc
            and signing.not_valid_after_utc >= created.not_valid_after_utc
        )
        return signing if is_same_ca and is_extended else created

    def old_certificates(self) -> tuple[x509.Certificate, ...]:
        return tuple(
            certificate
            for certificate in self._trusted_certificates()
            if certificate != self.new_certificate()
        )

    def remove_old_key(self) -> None:
        if self._next_ca_path.exists():
            removed_certs = dict.fromkeys((*self.removed_certificates(), *self.old_certificates()))
            if removed_certs:
                states.write_atomic(self._removed_path, b"".join(map(_to_pem, removed_certs)))
            self._write_trusted_certificates(self.new_certificate())
            self._next_ca_path.unlink()

    def removed_certificates(self) -> tuple[x509.Certificate, ...]:
        """Return the CAs that `remove_old_key` has removed, until `forget_removed_certificates`."""
        if not self._removed_path.exists():
            return ()
        return tuple(x509.load_pem_x509_certificates(self._removed_path.read_bytes()))

    def forget_removed_certificates(self) -> None:
        self._removed_path.unlink(missing_ok=True)

    def _signing_ca(self) -> certificates.CertificateAuthority:
        pair = certificates.Pair(self._certificates_path.read_bytes(), self._key_path.read_bytes())
        return certificates.load_ca(pair)

    def _trusted_certificates(self) -> tuple[x509.Certificate, ...]:
        return tuple(x509.load_pem_x509_certificates(self._certificates_path.read_bytes()))

    def _write_trusted_certificates(self, *trusted_certs: x509.Certificate) -> None:
        states.write_atomic(self._certificates_path, b"".join(map(_to_pem, trusted_certs)))


def _to_pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def cross_certificate(state: states.ClusterState) -> bytes:
    """Return the cross-signed certificate that lets clients of the previous CA trust the current one."""
    path = state.pki_dir / _CROSS_CERTIFICATE_FILE
    return path.read_bytes() if path.exists() else b""
