"""Generates keys, CSRs and self-signed certificates in a subprocess.

This is rarely needed, so the cryptography library is kept out of the kubelet's memory. The module runs with
``python -m`` and exchanges JSON on stdin and stdout, which keeps secrets out of its arguments.

Source: RFC 2986, RFC 5280.
"""

import asyncio
import json
import sys
from typing import Any
lazy import datetime
lazy import ipaddress

import msgspec
lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
lazy from cryptography.x509.oid import ExtendedKeyUsageOID

lazy from control_plane.api import certificate_names


class KeyPair(msgspec.Struct, frozen=True):
    """A PEM private key with its CSR or certificate (``document``)."""

    key: str
    document: str


class KeyGenerationError(Exception):
    """The helper process failed."""


async def generate_key_and_csr(
    common_name: str, organization: str, names: tuple[str, ...] = (), addresses: tuple[str, ...] = ()
) -> KeyPair:
    return await _run_subprocess(
        {"kind": "csr", "cn": common_name, "o": organization, "names": names, "addresses": addresses}
    )


async def generate_self_signed(
    common_name: str, names: tuple[str, ...], addresses: tuple[str, ...]
) -> KeyPair:
    return await _run_subprocess(
        {"kind": "self-signed", "cn": common_name, "o": "", "names": names, "addresses": addresses}
    )


async def stub_request(key_type: str) -> KeyPair:
    """Generates a pod's key, such as ECDSAP256, and an empty CSR as proof of possession."""
    return await _run_subprocess({"kind": "stub", "type": key_type})


async def _run_subprocess(request: dict[str, Any]) -> KeyPair:
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        __name__,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    stdout, errors = await process.communicate(json.dumps(request).encode())
    if process.returncode != 0:
        raise KeyGenerationError(f"cannot generate a key: {errors.decode('utf-8', 'replace').strip()[-500:]}")
    return msgspec.json.decode(stdout, type=KeyPair)


def _handle_request(request: dict[str, Any]) -> KeyPair:
    return _make_stub_csr(request["type"]) if request["kind"] == "stub" else _make_key_pair(request)


def _make_stub_csr(key_type: str) -> KeyPair:
    key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey
    digest: hashes.SHA256 | hashes.SHA384 | hashes.SHA512 | None = hashes.SHA256()
    match key_type:
        case "RSA3072" | "RSA4096":
            key = rsa.generate_private_key(65537, int(key_type.removeprefix("RSA")))
        case "ECDSAP256":
            key = ec.generate_private_key(ec.SECP256R1())
        case "ECDSAP384":
            key, digest = ec.generate_private_key(ec.SECP384R1()), hashes.SHA384()
        case "ECDSAP521":
            key, digest = ec.generate_private_key(ec.SECP521R1()), hashes.SHA512()
        case "ED25519":
            key, digest = ed25519.Ed25519PrivateKey.generate(), None
        case _:
            raise ValueError(f'unknown key type "{key_type}"')
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, digest)
    pem = serialization.Encoding.PEM
    private_key = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return KeyPair(private_key.decode(), request.public_bytes(pem).decode())


def _make_key_pair(request: dict[str, Any]) -> KeyPair:
    key = ec.generate_private_key(ec.SECP256R1())
    subject = certificate_names.build_subject(request["cn"], request["o"])
    names: list[x509.GeneralName] = [x509.DNSName(name) for name in request["names"]]
    names += [x509.IPAddress(ipaddress.ip_address(address)) for address in request["addresses"]]
    pem = serialization.Encoding.PEM
    if request["kind"] == "csr":
        builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        document = builder.sign(key, hashes.SHA256()).public_bytes(pem)
    else:
        now = datetime.datetime.now(datetime.UTC)
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
        certificate = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(hours=1))
            .not_valid_after(now + datetime.timedelta(days=365))
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(usage, critical=False)
            .sign(key, hashes.SHA256())
        )
        document = certificate.public_bytes(pem)
    private_key = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return KeyPair(private_key.decode(), document.decode())


if __name__ == "__main__":
    sys.stdout.buffer.write(msgspec.json.encode(_handle_request(json.load(sys.stdin))))
