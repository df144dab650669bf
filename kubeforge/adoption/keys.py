"""Takes the CAs, the service account key and the encryption keys from the surveyed machines. No I/O."""

import re
from collections.abc import Sequence

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key

from control_plane.lib.tls import certificates
from kubeforge.adoption import machines
from kubeforge.adoption.findings import Findings
from kubeforge.pki import encryption, rotation

_CA_FLAGS = {
    "ca": ("kube-apiserver", "client-ca-file"),
    "front-proxy-ca": ("kube-apiserver", "requestheader-client-ca-file"),
    "etcd/ca": ("etcd", "trusted-ca-file"),
}
_PEM_BLOCK = re.compile(rb"-----BEGIN [A-Z ]*(KEY|CERTIFICATE)-----[^-]+-----END [A-Z ]+-----")
_SHARED_CA_FLAGS = (
    ("etcd", "peer-trusted-ca-file", "etcd/ca"),
    ("kube-controller-manager", "cluster-signing-cert-file", "ca"),
    ("kube-controller-manager", "root-ca-file", "ca"),
)


def collect_pki_files(surveys: Sequence[machines.Survey], findings: Findings) -> dict[str, bytes]:
    """Return the files for the state's `pki` directory."""

    def programs_named(name: str) -> list[machines.Program]:
        return [
            machine_survey.programs[name] for machine_survey in surveys if name in machine_survey.programs
        ]

    def shared_flag_file_content(name: str, flag: str) -> bytes:
        contents = [component_info.flag_file_content(flag) for component_info in programs_named(name)]
        if len({content.strip() for content in contents}) > 1:
            findings.blockers.add(f"the file of {name} --{flag} differs between machines; make it the same")
        return next(iter(contents), b"")

    files = {"sa.key": shared_flag_file_content("kube-apiserver", "service-account-signing-key-file")}
    for path, (name, flag) in _CA_FLAGS.items():
        if not programs_named(name):
            return files  # Another blocker says that etcd was not found.
        key = max(
            (
                component_info.files.get(machines.ca_key_path(component_info.flag_value(flag)), b"")
                for component_info in programs_named(name)
            ),
            default=b"",
        )
        files |= {f"{path}.crt": shared_flag_file_content(name, flag), f"{path}.key": key}
        try:
            certificates.load_ca(certificates.Pair(files[f"{path}.crt"], key))
        except ValueError, TypeError:
            findings.blockers.add(
                f"no machine has a usable key for the CA of {name} --{flag}, and KubeForge issues "
                "certificates itself; put the key next to the CA's certificate"
            )
            return files
    for name, flag, path in _SHARED_CA_FLAGS:
        if shared_flag_file_content(name, flag).strip() != files[f"{path}.crt"].strip():
            findings.blockers.add(
                f"{name} --{flag} names a separate CA, which KubeForge does not support; set it to the same "
                f"file as {' --'.join(_CA_FLAGS[path])}"
            )
    ca_certs = x509.load_pem_x509_certificates(files["ca.crt"])
    if other_keys := _other_service_account_keys(programs_named("kube-apiserver"), files["sa.key"], findings):
        files[rotation.ADOPTED_SERVICE_ACCOUNT_KEYS] = other_keys
        findings.notes.add(
            "tokens of the other service account keys stay valid until: kubeforge rotate service-accounts"
        )
    for server in programs_named("kube-apiserver"):
        serving_cert = _serving_certificate(server)
        if not serving_cert or not any(certificates.is_issued_by(serving_cert, ca) for ca in ca_certs):
            findings.blockers.add(
                "the API server's certificate is not from the cluster's CA, which would reissue it; serve it "
                "with --tls-sni-cert-key instead, and set --tls-cert-file to one from that CA"
            )
    return files


def _other_service_account_keys(
    servers: Sequence[machines.Program], signing_key: bytes, findings: Findings
) -> bytes:
    """Return the public keys (PEM) that verify tokens in addition to the signing key."""
    trusted_pem = b"\n".join(
        server.files.get(path, b"")
        for server in servers
        for path in server.flags.get("service-account-key-file", ())
    )
    try:
        keys = {_public_key(block[0]) for block in _PEM_BLOCK.finditer(trusted_pem)} - {
            _public_key(signing_key)
        }
    except ValueError, TypeError:
        findings.blockers.add(
            "the service account keys are not readable PEM files; set --service-account-signing-key-file and "
            "--service-account-key-file to such files"
        )
        return b""
    return b"".join(sorted(keys))


def _public_key(pem: bytes) -> bytes:
    """Return the public part of a key or certificate. Raises: ValueError, TypeError."""
    if b"PRIVATE KEY" in pem:
        return certificates.public_key_pem(certificates.load_key(pem))
    is_certificate = b"CERTIFICATE" in pem
    key = x509.load_pem_x509_certificate(pem).public_key() if is_certificate else load_pem_public_key(pem)
    return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


def _serving_certificate(server: machines.Program) -> x509.Certificate | None:
    try:
        return x509.load_pem_x509_certificate(server.flag_file_content("tls-cert-file"))
    except ValueError:
        return None


def api_server_sans(server: machines.Program) -> tuple[str, ...]:
    """Return the SANs of the serving certificate, which existing kubeconfigs may use."""
    serving_cert = _serving_certificate(server)
    return certificates.subject_of(serving_cert).sans if serving_cert else ()


def encryption_keys(content: bytes) -> tuple[str, str] | None:
    """Return the `encryption_at_rest` setting and our key file, if they can express this configuration."""
    entries = machines.parse_mapping(content).get("resources") or []
    if len(entries) != 1 or entries[0].get("resources") != ["secrets"]:
        return None
    providers = [item for provider in entries[0]["providers"] for item in provider.items()]
    keys = [
        encryption.Key(key["secret"], str(key["name"]))
        for _, provider in providers
        for key in (provider or {}).get("keys", ())
    ]
    # A second key would be taken for an unfinished `kubeforge rotate`.
    if len(keys) != 1 or not re.fullmatch(r"\S+", keys[0].name):
        return None
    if any(name not in (*encryption.PROVIDERS, "identity") for name, _ in providers):
        return None
    try:
        encryption.read(encryption.write(keys))
    except ValueError:
        return None
    return providers[0][0].replace("identity", "none"), encryption.write(keys)
