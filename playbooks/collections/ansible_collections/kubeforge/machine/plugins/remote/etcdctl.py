"""Runs etcdctl with the member's health check client certificate."""

from __future__ import annotations

import os
import ssl
import subprocess
from collections.abc import Sequence

from ansible_collections.kubeforge.machine.plugins.remote import command
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

PKI = "/etc/kubernetes/pki/etcd"
ACCESS = (
    f"--cacert={PKI}/ca.crt",
    f"--cert={PKI}/healthcheck-client.crt",
    f"--key={PKI}/healthcheck-client.key",
)
HEALTHY = ["env", "ETCDCTL_API=3", "etcdctl", *ACCESS, "endpoint", "health", "--cluster"]
"""Succeeds if all members are healthy."""
TIMEOUT = 600


def etcdctl(*arguments: str, endpoints: Sequence[str] = ("https://127.0.0.1:2379",)) -> str:
    """Run etcdctl and return its output. Raises: Failure with its error message."""
    return _run_program(["etcdctl", *ACCESS, f"--endpoints={','.join(endpoints)}"], arguments)


def run_etcdutl(*arguments: str) -> str:
    """Run a command that works on files. etcd 3.5 moved these to etcdutl, and 3.6 has them only there."""
    # During an adoption, etcd may have no unit yet.
    etcd = (command.read_unit_command("etcd").words or ["/usr/local/bin/etcd"])[0]
    program = f"{os.path.dirname(etcd)}/etcdutl"
    return _run_program([program], arguments) if os.path.exists(program) else etcdctl(*arguments)


def tls_context() -> ssl.SSLContext:
    """Return the TLS settings for etcd's HTTP endpoints."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # Python 3.13's default context rejects many CAs
    context.load_verify_locations(f"{PKI}/ca.crt")
    context.load_cert_chain(f"{PKI}/healthcheck-client.crt", f"{PKI}/healthcheck-client.key")
    return context


def _run_program(program: list[str], arguments: Sequence[str]) -> str:
    process = subprocess.run(
        [*program, *arguments],
        capture_output=True,
        text=True,
        check=False,
        env=dict(os.environ, ETCDCTL_API="3"),
        timeout=TIMEOUT,
    )
    if process.returncode:
        message = (process.stderr or process.stdout).strip().splitlines() or ["no reason given"]
        raise Failure(f"{os.path.basename(program[0])} {' '.join(arguments[:2])}: {message[-1]}")
    return process.stdout
