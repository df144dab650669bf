"""Revokes the credentials of machines that leave, and lets a machine use such a name again.

While a name is unused, the API servers reject all of its credentials, so it does not matter what the machine
obtains during its removal. When the name is used again, they reject those that were issued until then.
Each change is recorded in the state first, from which every `up` and `restore` repeats it.
"""

import base64
import contextlib
import time
from collections.abc import Collection, Iterator, Mapping
from pathlib import PurePosixPath

import msgspec
from cryptography import x509

from control_plane.api import certificate_names, meta, node_credentials, resources
from control_plane.api import errors as api_errors
from control_plane.api.node_credentials import Revocation
from control_plane.client import rest
from control_plane.lib.tls import certificate_files, certificates
from kubeforge import api_session, errors
from kubeforge.inventory import model, upstream
from kubeforge.objects import builtin_objects, revocation_record
from kubeforge.pki import desired_certificates
from kubeforge.preflight import facts, kubelet_certificates
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from kubeforge.state import revocations

_API_SECONDS = 30.0
_DAY = 86400
_SELF_REVIEWS = "/apis/authentication.k8s.io/v1/selfsubjectreviews"


def revoke(
    inventory: model.Inventory, state: states.ClusterState, names: Collection[str], *, force: bool = False
) -> list[str]:
    """Revoke all credentials of the nodes `names`, and return warnings about those that still work.

    Raises: errors.VerifyError if the API does not record that, unless `force` is set.
    """
    if not names or state.is_new_cluster:
        return []
    recorded = revocations.read(state)
    # The state's certificates are dated by the admin host's clock, which may be ahead of the cluster's.
    revocations.add(
        state,
        {
            name: Revocation(max((_time_after(recorded.get(name)), *_issue_times(state, name))), True)
            for name in names
        },
    )

    async def record(api: rest.Client) -> None:
        await revocation_record.synchronize(api, state)
        # The cluster may have had a newer entry than the state.
        current, now = revocations.read(state), await _server_time(api)
        revocations.add(state, {name: Revocation(max(current[name].time, now), True) for name in names})
        await revocation_record.synchronize(api, state)
        await builtin_objects.delete_bootstrap_tokens(api)

    listed_names = ", ".join(sorted(names))
    try:
        api_session.run(state, record, timeout=_API_SECONDS)
    except api_session.ApiError as error:
        message = (
            f"the credentials of {listed_names} are not revoked yet, because the API failed: {error.reason}"
        )
        if not force:
            raise errors.VerifyError(
                message, hint="run the command again once kubeforge status passes"
            ) from error
        return [f"{message}; once it works, run: kubeforge up"]
    if upstream.uses_upstream(inventory, "kube-apiserver"):
        return [
            f"upstream's API server still accepts the certificates of {listed_names}; "
            "to invalidate them, run: kubeforge rotate ca"
        ]
    if _has_unfinished_upgrade(state):
        return [
            f"some certificates of {listed_names} work until all machines are upgraded; run: kubeforge up"
        ]
    return []


def revoke_without_api(state: states.ClusterState, names: Collection[str], now: int) -> None:
    """Revoke what the nodes `names` were issued until `now`, while no API server may be running.

    The API servers get the record with the built-in objects. Machines can use the names at once.
    """
    recorded = revocations.read(state)
    times = {name: max((now, _time_after(recorded.get(name)), *_issue_times(state, name))) for name in names}
    revocations.add(state, {name: Revocation(time, False) for name, time in times.items()})


def readmit(state: states.ClusterState, names: Collection[str]) -> None:
    """Accept credentials that are issued from now on for those of `names` that were removed.

    If the API is unavailable, `objects.builtin_objects` passes this on.

    Raises: errors.ConfigError if a name was revoked under a clock in the future.
    """
    recorded = revocations.read(state)
    returning_names = {name for name in names if name in recorded and recorded[name].is_removed}
    if blocked := [name for name in sorted(returning_names) if recorded[name].time > time.time() + _DAY]:
        raise errors.ConfigError(
            [
                f"{name} was removed under a wrong clock, so credentials with that name are revoked until "
                + time.strftime("%Y-%m-%d", time.gmtime(recorded[name].time))
                for name in blocked
            ],
            hint="give the machine another name in the inventory",
        )
    if returning_names:
        _accept_from_now(state, returning_names)


def revoke_shared_proxy_certificates(state: states.ClusterState) -> bool:
    """Revoke kube-proxy's certificates of earlier releases, and return whether there were any."""
    marker = revocations.shared_proxy_marker(state)
    if not marker.exists():
        return False
    _accept_from_now(state, {node_credentials.SHARED_PROXY})
    marker.unlink()
    return True


def delete_revoked_kubelet_certificates(
    inventory: model.Inventory, state: states.ClusterState, facts_by_name: Mapping[str, facts.Facts]
) -> None:
    """Delete the revoked certificates on machines that were removed without a reset, and now join again.

    A kubelet ignores its bootstrap token for as long as its certificate has not expired.

    Raises: errors.VerifyError if a machine cannot be reached.
    """
    recorded = revocations.read(state)
    directory = PurePosixPath(desired_certificates.kubelet_certificate(inventory)).parent
    for machine in inventory.cluster:
        if not kubelet_certificates.is_revoked(facts_by_name[machine.name], recorded.get(machine.name)):
            continue
        try:
            with ssh.connect(machine, state.known_hosts) as client:
                ssh.run_as_root(client, machine, t"rm -f {directory}/kubelet-client-*.pem")
        except ssh.Unreachable as error:
            raise errors.VerifyError(
                f"the revoked certificate of {machine.name} cannot be replaced: {error}",
                hint=f"run the command again, or remove the machine: kubeforge remove {machine.name}",
            ) from error


def _accept_from_now(state: states.ClusterState, names: Collection[str]) -> None:
    recorded = revocations.read(state)

    def record_in_state(now: int) -> None:
        entries = {name: Revocation(max(now, _time_after(recorded.get(name))), False) for name in names}
        revocations.add(state, entries)

    async def record(api: rest.Client) -> None:
        last_issued_at = await _stop_signing(api, names)
        record_in_state(max(last_issued_at, await _server_time(api)))
        await revocation_record.synchronize(api, state)

    try:
        api_session.run(state, record, timeout=_API_SECONDS)
    except api_session.ApiError:
        record_in_state(int(time.time()))


def _time_after(revocation: Revocation | None) -> int:
    return revocation.time + 1 if revocation else 0


async def _server_time(api: rest.Client) -> int:
    """Return the control plane's time, which dates the kubelets' certificates and the pods' tokens."""
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}
    response = await api.raw("POST", _SELF_REVIEWS, body=msgspec.json.encode(review))
    return int(meta.parse_time(msgspec.json.decode(response)["metadata"]["creationTimestamp"]).timestamp())


async def _stop_signing(api: rest.Client, names: Collection[str]) -> int:
    """Delete the open CSRs for these nodes, and return when the last of their other ones was signed."""
    last_issued_at = 0
    for csr in (await api.list(resources.CERTIFICATE_SIGNING_REQUESTS)).items:
        try:
            subject = certificate_names.identity_of(certificate_names.parse_csr(csr["spec"]))
            if node_credentials.node_of(subject.common_name, subject.organizations) not in names:
                continue
            if pem := (csr.get("status") or {}).get("certificate"):
                certificate = x509.load_pem_x509_certificate(base64.b64decode(pem))
                last_issued_at = max(last_issued_at, revocations.issue_time(certificate))
                continue
        except ValueError:
            continue  # No signer accepts such a request.
        # With its UID, the deletion is repeated after a temporary failure.
        with contextlib.suppress(api_errors.StatusError):
            await api.delete(resources.CERTIFICATE_SIGNING_REQUESTS, meta.name_of(csr), uid=meta.uid_of(csr))
    return last_issued_at


def _issue_times(state: states.ClusterState, name: str) -> Iterator[int]:
    for stored in certificate_files.find_certificates(state.machines_dir / name):
        yield revocations.issue_time(stored.certificate)


def _has_unfinished_upgrade(state: states.ClusterState) -> bool:
    """Return whether machines may still run a release that has no revocation."""
    if revocations.shared_proxy_marker(state).exists():
        return True
    return any(
        stored.path == "kube-proxy.conf" and not certificates.subject_of(stored.certificate).organization
        for tree in state.machines_dir.glob("*")
        for stored in certificate_files.find_certificates(tree)
    )
