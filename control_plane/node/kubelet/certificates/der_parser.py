"""Reads a certificate's validity period and IP addresses with a minimal DER parser.

Source: RFC 5280 section 4.1, ITU-T X.690.
"""

import ipaddress
import ssl
from collections.abc import Iterable
from datetime import UTC, datetime

import msgspec

_UTC_TIME = 0x17
_VERSION = 0xA0
_DNS_NAME = 0x82
_IP_ADDRESS = 0x87


class Validity(msgspec.Struct, frozen=True):
    """A certificate's validity period."""

    not_before: datetime
    not_after: datetime

    def time_at_lifetime_fraction(self, part: float) -> datetime:
        """Returns the time at which the fraction ``part`` of the lifetime has passed."""
        return self.not_before + (self.not_after - self.not_before) * part


def _first_certificate_der(text: str) -> bytes:
    start = text.find("-----BEGIN CERTIFICATE-----")
    end = text.find("-----END CERTIFICATE-----")
    if start < 0 or end < 0:
        raise ValueError("no certificate in PEM form")
    return ssl.PEM_cert_to_DER_cert(text[start : end + len("-----END CERTIFICATE-----")] + "\n")


def covers_subject_alt_names(text: str, addresses: Iterable[str], hostnames: Iterable[str] = ()) -> bool:
    """Whether the first certificate in ``text`` is for all these IPs and DNS names. Raises ValueError."""
    der = _first_certificate_der(text)
    required_sans = [(_IP_ADDRESS, ipaddress.ip_address(address).packed) for address in addresses]
    required_sans += [(_DNS_NAME, hostname.encode()) for hostname in hostnames]
    return all(
        bytes((tag, *([0x81] if len(name) > 127 else []), len(name))) + name in der
        for tag, name in required_sans
    )


def parse_validity(text: str) -> Validity:
    """Returns the validity period of the first certificate in ``text``.

    Raises: ValueError.
    """
    der = _first_certificate_der(text)
    try:
        _, certificate, _ = _read_element(der, 0)
        _, body, _ = _read_element(certificate, 0)
        position = 0
        tag, _, next_offset = _read_element(body, 0)
        if tag == _VERSION:
            position = next_offset
        for _ in range(3):  # serial number, algorithm, issuer
            _, _, position = _read_element(body, position)
        _, validity, _ = _read_element(body, position)
        tag, first_value, position = _read_element(validity, 0)
        not_before = _parse_time(tag, first_value)
        tag, not_after, _ = _read_element(validity, position)
    except IndexError as error:
        raise ValueError("the certificate is truncated") from error
    return Validity(not_before, _parse_time(tag, not_after))


def _read_element(data: bytes, position: int) -> tuple[int, bytes, int]:
    """Reads a DER element and returns its tag, its content and the next position."""
    tag, length = data[position], data[position + 1]
    position += 2
    if length & 0x80:
        count = length & 0x7F
        length = int.from_bytes(data[position : position + count], "big")
        position += count
    return tag, data[position : position + length], position + length


def _parse_time(tag: int, content: bytes) -> datetime:
    text = content.decode("ascii")
    if tag == _UTC_TIME:
        text = ("20" if int(text[:2]) < 50 else "19") + text
    return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
