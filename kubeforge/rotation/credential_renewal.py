"""Renews everything in the running cluster that depends on an old key, before the key is removed."""

import base64
import datetime
import functools
import hashlib
import json
from collections.abc import Callable, Collection, Sequence
from http import HTTPStatus

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources, url_paths
from control_plane.api.meta import Object
from control_plane.client import rest
from control_plane.lib.tls import certificates
from kubeforge import api_lists, errors, fan_out, waiting
from kubeforge.inventory import model
from kubeforge.preflight import inspection, kubelet_certificates
from kubeforge.remote_state import machines
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
DEADLINE = 300.0
"""Seconds to wait for pods' new tokens, which kubelets write when they start."""
TOKEN_REREAD_SECONDS = 70.0
"""Seconds until clients have reloaded a changed token: upstream's one minute, plus a margin."""
POLL = 2.0
_TRIES = 5
_RENEW_COMMAND = (
    t"/opt/kubeforge/venv/bin/python3 -I -m control_plane.node.certificate_renewal.kubelet 2>&1 "
    t"&& systemctl restart kubelet; true"
)
_CA_CONFIG_MAP_KEYS = {"ca": "client-ca-file", "front-proxy-ca": "requestheader-client-ca-file"}
"""The ConfigMap keys of the CAs with which extension API servers authenticate clients."""
_TOKEN_SECRETS = "type=kubernetes.io/service-account-token"
# Only the JWT header is read. It names the signing key and is not secret.
_TOKEN_HEADERS_COMMAND = (
    t"grep -rhoE '^eyJ[A-Za-z0-9_-]+' /var/lib/kubelet/pods/*/volumes/kubernetes.io~projected/*/..data/ "
    t"2>/dev/null | sort -u"
)


async def rewrite_secrets(api: rest.Client, rejected: list[str] | None = None) -> int:
    """Rewrite every Secret unchanged, which encrypts it with the current key.

    If `rejected` is given, it gets the errors of single Secrets, and the others are still rewritten.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    return await _rewrite_resource(api, resources.SECRETS, rejected)


async def rewrite_objects(api: rest.Client, names: Collection[str]) -> int:
    """Rewrite the objects of resources that are named as in an EncryptionConfiguration, such as `*.apps`.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    count = 0
    for resource in await _stored_resources(api):
        name = f"{resource.resource}.{resource.group}"
        if {name, name.removesuffix("."), f"*.{resource.group}", "*.*"} & set(names):
            count += await _rewrite_resource(api, resource)
    return count


async def _stored_resources(api: rest.Client) -> list[resources.GroupVersionResource]:
    """Return each resource that the API server stores, in one version. Aggregated APIs are omitted."""
    found: dict[tuple[str, str], resources.GroupVersionResource] = {}
    services = json.loads(await api.raw("GET", "/apis/apiregistration.k8s.io/v1/apiservices"))["items"]
    local_specs = [service["spec"] for service in services if not service["spec"].get("service")]
    # The group of APIServices has no APIService itself.
    for spec in (*local_specs, {"group": "apiregistration.k8s.io", "version": "v1"}):
        group, version = spec.get("group", ""), spec["version"]
        discovery = json.loads(await api.raw("GET", url_paths.group_version(group, version)))
        for entry in discovery["resources"]:
            if "/" not in entry["name"] and {"list", "update"} <= set(entry["verbs"]):
                found[group, entry["name"]] = resources.GroupVersionResource(
                    group, version, entry["name"], entry["kind"], entry["namespaced"]
                )
    return list(found.values())


async def _rewrite_resource(
    api: rest.Client, resource: resources.GroupVersionResource, rejected: list[str] | None = None
) -> int:
    # Names only: Helm's release Secrets can add up to hundreds of megabytes.
    objects = [obj async for obj in api_lists.each(api, resource, metadata_only=True)]
    for obj in objects:
        try:
            await _update_with_retry(api, resource, obj, lambda current_obj: current_obj)
        except api_errors.StatusError as error:
            if api_errors.is_conflict(error):  # Whoever else has written it used the current key too.
                continue
            if rejected is None:
                raise
            rejected.append(f"{meta.key_of(obj)}: {error.message}")
    return len(objects)


async def renew_token_secrets(api: rest.Client, warn: Callable[[str], None] = lambda message: None) -> int:
    """Clear legacy service account token Secrets, so that the controller manager reissues them.

    One that cannot be changed is skipped, or its owner could keep the old key trusted.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    secrets = (await api.list(resources.SECRETS, field_selector=_TOKEN_SECRETS)).items
    for secret in secrets:
        if not (secret.get("data") or {}).get("token"):
            continue
        key = meta.key_of(secret)
        try:
            await api.patch(resources.SECRETS, key.name, {"data": {"token": None}}, key.namespace)
        except api_errors.StatusError as error:
            if error.code == HTTPStatus.UNPROCESSABLE_ENTITY:
                warn(f"the token in Secret {key} stops working, so recreate that Secret: {error.message}")
            elif not api_errors.is_not_found(error):
                raise
    return len(secrets)


async def distrust_ca(api: rest.Client, path: str, old: Sequence[x509.Certificate]) -> None:
    """Remove an old CA from the extension API servers' trust, because API servers only ever add CAs.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    name = _CA_CONFIG_MAP_KEYS.get(path)
    if name is None:
        return

    def remove_old_ca(current_obj: Object) -> Object:
        trusted_certs = x509.load_pem_x509_certificates(current_obj["data"][name].encode())
        remaining_certs = (
            certificate.public_bytes(serialization.Encoding.PEM).decode()
            for certificate in trusted_certs
            if certificate not in old
        )
        return {**current_obj, "data": {**current_obj["data"], name: "".join(remaining_certs)}}

    metadata = {"name": "extension-apiserver-authentication", "namespace": "kube-system"}
    await _update_with_retry(api, resources.CONFIG_MAPS, {"metadata": metadata}, remove_old_ca)


async def _update_with_retry(
    api: rest.Client,
    resource: resources.GroupVersionResource,
    current_obj: Object,
    change: Callable[[Object], Object],
) -> None:
    name, namespace = current_obj["metadata"]["name"], current_obj["metadata"].get("namespace", "")
    for attempts_left in reversed(range(_TRIES)):
        try:
            await api.update(resource, change(await api.get(resource, name, namespace)))
        except api_errors.StatusError as error:
            if api_errors.is_not_found(error):
                return
            if not api_errors.is_conflict(error) or not attempts_left:
                raise
        else:
            return


def renew_kubelet_certificates(
    inventory: model.Inventory,
    state: states.ClusterState,
    ca: x509.Certificate,
    now: datetime.datetime,
    progress: Progress,
) -> None:
    """Make the kubelets renew their certificates from the new CA, and wait until they have.

    Raises: errors.VerifyError if a kubelet is unreachable or has not renewed by the deadline.
    """
    deadline = waiting.now() + DEADLINE
    pending_machines, outputs = inventory.cluster, ("",) * len(inventory.cluster)
    while True:
        all_facts = _run_on_machines(
            pending_machines, lambda machine: inspection.gather_facts(machine, state.known_hosts)
        )
        pending_renewals = [
            (machine, text)
            for machine, machine_facts, text in zip(pending_machines, all_facts, outputs, strict=True)
            if not kubelet_certificates.are_signed_by(machine_facts, ca, now)
        ]
        if not pending_renewals:
            return
        if waiting.now() > deadline:
            details = "; ".join(f"{machine.name}: {text.strip()}" for machine, text in pending_renewals)
            raise errors.VerifyError(
                f"some kubelets have no certificate from the new CA: {details}",
                hint="nothing is lost, because both CAs are trusted; run the same command again",
            )
        pending_machines = tuple(machine for machine, _ in pending_renewals)
        for machine in pending_machines:
            progress(machine.name, "issuing new kubelet certificates")
        outputs = _run_on_machines(
            pending_machines, lambda machine: _run_script(state, _RENEW_COMMAND, machine)
        )


def _run_on_machines[ResultT](
    targets: Sequence[model.Machine], function: Callable[[model.Machine], ResultT]
) -> tuple[ResultT, ...]:
    """Call `function` for all machines in parallel.

    Raises: errors.VerifyError when a machine cannot be reached.
    """
    try:
        return tuple(fan_out.run(function, targets))
    except ssh.Unreachable as error:
        raise errors.VerifyError(str(error), hint=error.hint) from error


def renew_pod_tokens(
    inventory: model.Inventory, state: states.ClusterState, old: certificates.PrivateKey, progress: Progress
) -> None:
    """Restart the kubelets so that they request new pod tokens, and wait until pods use them.

    Raises: errors.VerifyError if pods still have old tokens at the deadline.
    """
    key, wait = key_id(old), waiting.ProgressTimeout(DEADLINE, POLL)
    pending_machines, script = inventory.cluster, t"{_TOKEN_HEADERS_COMMAND}; systemctl restart kubelet"
    while pending_machines:
        headers = _run_on_machines(pending_machines, functools.partial(_run_script, state, script))
        pending_machines = tuple(
            machine
            for machine, output in zip(pending_machines, headers, strict=True)
            if key in map(_jwt_key_id, output.split())
        )
        for machine in pending_machines:
            progress(machine.name, "issuing new tokens to pods")
        script = _TOKEN_HEADERS_COMMAND
        if pending_machines:
            error = errors.VerifyError(
                f"pods on {', '.join(machine.name for machine in pending_machines)} have no new tokens yet",
                hint="nothing is lost, because both keys are trusted; run the same command again",
            )
            wait.sleep_sync("waiting until the pods have new tokens", error=error)
    progress("", "waiting for pods to use their new tokens")
    waiting.sleep_sync(TOKEN_REREAD_SECONDS)


def _run_script(state: states.ClusterState, script: shell.Script, machine: model.Machine) -> str:
    """Run a script on a machine as root.

    Raises: ssh.Unreachable.
    """
    with ssh.connect(machine, state.known_hosts) as client:
        return machines.as_root(client, machine, script)


def key_id(key: certificates.PrivateKey) -> str:
    """Return the JWT key ID of a service account signing key.

    Source: kubernetes/pkg/serviceaccount/jwt.go, keyIDFromPublicKey.
    """
    public_der = key.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return base64.urlsafe_b64encode(hashlib.sha256(public_der).digest()).rstrip(b"=").decode()


def _jwt_key_id(header: str) -> str:
    """Return the key ID in a JWT header, or an empty string if the text only resembles one."""
    try:
        decoded_header = msgspec.json.decode(base64.b64decode(header, b"-_", padded=False, ignorechars=b""))
    except ValueError, RecursionError:
        return ""
    return str(decoded_header.get("kid", "")) if isinstance(decoded_header, dict) else ""
