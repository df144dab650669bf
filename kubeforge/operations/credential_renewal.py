"""Renews everything in the running cluster that depends on an old key, before the key is removed."""

from __future__ import annotations

import base64
import datetime
import functools
import hashlib
import time
from collections.abc import Callable, Sequence
from concurrent import futures
from typing import TypeVar

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from control_plane.api import errors as api_errors
from control_plane.api import resources
from control_plane.api.meta import Object
from control_plane.client import rest
from control_plane.lib.tls import certificates
from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.stages.preflight import kubelet_certificates
from kubeforge.stages.preflight import stage as preflight
from kubeforge.state import local as states
from kubeforge.state.remote import machines

Progress = Callable[[str, str], None]
Answer = TypeVar("Answer")
DEADLINE = 300.0
"""Seconds to wait for pods' new tokens, which kubelets write when they start."""
REREAD = 70.0
"""Seconds until clients have reloaded a changed token: upstream's one minute, plus a margin."""
POLL = 2.0
_TRIES = 5
_RENEW = (
    "/opt/kubeforge/venv/bin/python3 -I -m control_plane.node.certificate_renewal.kubelet 2>&1 "
    "&& systemctl restart kubelet; true"
)
_AUTHENTICATION = {"ca": "client-ca-file", "front-proxy-ca": "requestheader-client-ca-file"}
"""The ConfigMap keys of the CAs with which extension API servers authenticate clients."""
_TOKEN_SECRETS = "type=kubernetes.io/service-account-token"
# Only the JWT header is read. It names the signing key and is not secret.
_HEADERS = (
    "grep -rhoE '^eyJ[A-Za-z0-9_-]+' /var/lib/kubelet/pods/*/volumes/kubernetes.io~projected/*/..data/ "
    "2>/dev/null | sort -u"
)


async def rewrite_secrets(api: rest.Client) -> int:
    """Rewrite every Secret unchanged, which encrypts it with the current key.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    # Names only: Helm's release Secrets can add up to hundreds of megabytes.
    found: list[Object] = []
    token = ""
    while True:
        page = await api.list(resources.SECRETS, limit=100, continue_token=token, metadata_only=True)
        found += page.items
        if not (token := page.continue_token):
            break
    for secret in found:
        await _update(api, resources.SECRETS, secret, lambda now: now)
    return len(found)


async def renew_token_secrets(api: rest.Client) -> int:
    """Clear legacy service account token Secrets, so that the controller manager reissues them.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    found = (await api.list(resources.SECRETS, field_selector=_TOKEN_SECRETS)).items
    for secret in found:
        await _update(
            api,
            resources.SECRETS,
            secret,
            lambda now: {**now, "data": {k: v for k, v in now["data"].items() if k != "token"}},
        )
    return len(found)


async def distrust_ca(api: rest.Client, path: str, old: Sequence[x509.Certificate]) -> None:
    """Remove an old CA from the extension API servers' trust, because API servers only ever add CAs.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    name = _AUTHENTICATION.get(path)
    if name is None:
        return

    def change(now: Object) -> Object:
        known = x509.load_pem_x509_certificates(now["data"][name].encode())
        kept = (one.public_bytes(serialization.Encoding.PEM).decode() for one in known if one not in old)
        return {**now, "data": {**now["data"], name: "".join(kept)}}

    metadata = {"name": "extension-apiserver-authentication", "namespace": "kube-system"}
    await _update(api, resources.CONFIG_MAPS, {"metadata": metadata}, change)


async def _update(
    api: rest.Client,
    resource: resources.GroupVersionResource,
    found: Object,
    change: Callable[[Object], Object],
) -> None:
    name, namespace = found["metadata"]["name"], found["metadata"]["namespace"]
    for left in reversed(range(_TRIES)):
        try:
            await api.update(resource, change(await api.get(resource, name, namespace)))
        except api_errors.StatusError as error:
            if api_errors.is_not_found(error):
                return
            if not api_errors.is_conflict(error) or not left:
                raise
        else:
            return


def renew_kubelets(
    inventory: model.Inventory,
    state: states.ClusterState,
    authority: x509.Certificate,
    now: datetime.datetime,
    progress: Progress,
) -> None:
    """Make the kubelets renew their certificates from the new CA, and wait until they have.

    Raises: errors.VerifyError if a kubelet is unreachable or has not renewed by the deadline.
    """
    deadline = time.monotonic() + DEADLINE
    waiting, said = inventory.cluster, ("",) * len(inventory.cluster)
    while True:
        found = _on_all(waiting, lambda one: preflight.gather_facts(one, state.known_hosts))
        left = [
            (one, text)
            for one, fact, text in zip(waiting, found, said, strict=True)
            if not kubelet_certificates.are_signed_by(fact, authority, now)
        ]
        if not left:
            return
        if time.monotonic() > deadline:
            why = "; ".join(f"{one.name}: {text.strip()}" for one, text in left)
            raise errors.VerifyError(
                f"some kubelets have no certificate from the new CA: {why}",
                hint="nothing is lost, because both CAs are trusted; run the same command again",
            )
        waiting = tuple(one for one, _ in left)
        for one in waiting:
            progress(one.name, "issuing new kubelet certificates")
        said = _on_all(waiting, lambda one: _run(state, _RENEW, one))


def _on_all(chosen: Sequence[model.Machine], ask: Callable[[model.Machine], Answer]) -> tuple[Answer, ...]:
    """Call `ask` for all machines in parallel.

    Raises: errors.VerifyError when a machine cannot be reached.
    """
    try:
        with futures.ThreadPoolExecutor(max_workers=min(64, len(chosen))) as pool:
            return tuple(pool.map(ask, chosen))
    except ssh.Unreachable as error:
        raise errors.VerifyError(str(error), hint=error.hint) from error


def renew_pods_tokens(
    inventory: model.Inventory, state: states.ClusterState, old: certificates.PrivateKey, progress: Progress
) -> None:
    """Restart the kubelets so that they request new pod tokens, and wait until pods use them.

    Raises: errors.VerifyError if pods still have old tokens at the deadline.
    """
    key, deadline = key_id(old), time.monotonic() + DEADLINE
    waiting, script = inventory.cluster, f"{_HEADERS}; systemctl restart kubelet"
    while waiting:
        headers = _on_all(waiting, functools.partial(_run, state, script))
        waiting = tuple(
            one for one, found in zip(waiting, headers, strict=True) if key in map(_key_of, found.split())
        )
        if waiting and time.monotonic() > deadline:
            raise errors.VerifyError(
                f"pods on {', '.join(one.name for one in waiting)} have no new tokens yet",
                hint="nothing is lost, because both keys are trusted; run the same command again",
            )
        for one in waiting:
            progress(one.name, "issuing new tokens to pods")
        script = _HEADERS
        time.sleep(POLL)
    progress("", "waiting for pods to use their new tokens")
    time.sleep(REREAD)


def _run(state: states.ClusterState, script: str, machine: model.Machine) -> str:
    """Run a script on a machine as root.

    Raises: ssh.Unreachable.
    """
    with ssh.connect(machine, state.known_hosts) as client:
        return machines.as_root(client, machine, script)


def key_id(key: certificates.PrivateKey) -> str:
    """Return the JWT key ID of a service account signing key.

    Source: kubernetes/pkg/serviceaccount/jwt.go, keyIDFromPublicKey.
    """
    public = key.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return base64.urlsafe_b64encode(hashlib.sha256(public).digest()).rstrip(b"=").decode()


def _key_of(header: str) -> str:
    """Return the key ID in a JWT header, or an empty string if the text only resembles one."""
    try:
        found = msgspec.json.decode(base64.urlsafe_b64decode(header + "=" * (-len(header) % 4)))
    except ValueError:
        return ""
    return str(found.get("kid", "")) if isinstance(found, dict) else ""
