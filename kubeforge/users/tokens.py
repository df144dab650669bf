"""Issues expiring user tokens. Each has a record in the API, and deleting that revokes it.

Upstream's API server does not know these tokens, so users can also get client certificates. Kubernetes cannot
revoke those, and their records only show that they exist.

A kubeconfig's role is bound to a group that is named after its record. A binding to the user's name would
outlive it, and apply to the next kubeconfig of that name.
"""

import contextlib
import datetime
import secrets

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources as api_resources
from control_plane.api.meta import Object
from control_plane.client import config, rest
from control_plane.lib.tls import certificates
from kubeforge import api_session, errors
from kubeforge.inventory import model, upstream
from kubeforge.objects import manifests
from kubeforge.pki import kubeconfig, user_certificate, user_token
from kubeforge.state import local as states

NAMESPACE = "kube-system"
LABELS = {"kubeforge.io/credential": "user", **manifests.MANAGED_BY}
MAX_LIFETIME = datetime.timedelta(days=365)
_RESERVED = "system:"
_ALPHABET = "abcdefghijklmnopqrstuvwxyz0123456789"
_TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"


class Credential(msgspec.Struct, frozen=True, kw_only=True):
    """The record of a user's token or client certificate."""

    record: str
    user: str
    groups: tuple[str, ...]
    expires: datetime.datetime
    is_certificate: bool = False
    namespace: str = ""
    role: str = ""


class Access(msgspec.Struct, frozen=True):
    """A kubeconfig's namespace, and the ClusterRole or Role that it has there."""

    namespace: str = ""
    role: str = ""


_NO_ACCESS = Access()


def check(user: str, groups: tuple[str, ...], lifetime: datetime.timedelta) -> None:
    """Raise ValueError if the user name, a group name or the lifetime is invalid."""
    for name in (user, *groups):
        if not name or name != name.strip() or "," in name or not name.isprintable():
            raise ValueError(f"{name!r} is not a valid user or group name")
        if name.startswith(_RESERVED):
            raise ValueError(
                f"{name} is reserved by Kubernetes; user and group names must not begin with {_RESERVED}"
            )
    if not datetime.timedelta() < lifetime <= MAX_LIFETIME:
        raise ValueError(f"the lifetime of a kubeconfig must be positive and at most {MAX_LIFETIME.days}d")


def credential_from_record(record: Object) -> Credential:
    data = record["data"]
    return Credential(
        record=record["metadata"]["name"],
        user=data["user"],
        groups=tuple(group for group in data["groups"].split(",") if group),
        expires=datetime.datetime.strptime(data["expires"], _TIME_FORMAT).replace(tzinfo=datetime.UTC),
        is_certificate=data.get("type") == "certificate",
        namespace=data.get("namespace", ""),
        role=data.get("role", ""),
    )


async def list_credentials(api: rest.Client, now: datetime.datetime) -> tuple[Credential, ...]:
    """Return the valid credentials sorted by user, and delete the records of expired ones."""
    selector = ",".join(f"{name}={value}" for name, value in LABELS.items())
    records = await api.list(api_resources.CONFIG_MAPS, NAMESPACE, label_selector=selector)
    all_credentials = [credential_from_record(record) for record in records.items]
    for credential in all_credentials:
        if credential.expires <= now:
            await _delete_record(api, credential)
    return tuple(
        sorted(
            (credential for credential in all_credentials if credential.expires > now),
            key=lambda credential: (credential.user, credential.expires),
        )
    )


def _new_record(
    user: str, groups: tuple[str, ...], expires: datetime.datetime, access: Access, **data: str
) -> Object:
    name = "kubeforge-user-" + "".join(secrets.choice(_ALPHABET) for _ in range(10))
    data |= msgspec.structs.asdict(access) if access.role else {}
    return {
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": LABELS},
        "data": {"user": user, "groups": ",".join(groups), "expires": expires.strftime(_TIME_FORMAT), **data},
    }


def _signed_groups(credential: Credential) -> tuple[str, ...]:
    return (*credential.groups, credential.record) if credential.role else credential.groups


async def _create_record(api: rest.Client, record: Object, access: Access) -> Object:
    """Create the record, and the binding of its role.

    Raises: errors.UsageError if the namespace or the role does not exist.
    """
    if access.namespace and not await _exists(api, api_resources.NAMESPACES, access.namespace):
        raise errors.UsageError(
            f"the namespace {access.namespace} does not exist",
            hint=f"create it with: kubectl create namespace {access.namespace}",
        )
    kind = await _role_kind(api, access) if access.role else ""
    created: Object = await api.create(api_resources.CONFIG_MAPS, record, NAMESPACE)
    if kind:
        name, group = record["metadata"]["name"], api_resources.ROLES.group
        binding = {
            "metadata": {"name": name, "annotations": {"kubeforge.io/user": record["data"]["user"]}},
            "roleRef": {"apiGroup": group, "kind": kind, "name": access.role},
            "subjects": [{"apiGroup": group, "kind": "Group", "name": name}],
        }
        try:
            await api.create(api_resources.ROLE_BINDINGS, binding, access.namespace)
        except api_errors.StatusError:
            await _delete_record(api, credential_from_record(created))
            raise
    return created


async def _role_kind(api: rest.Client, access: Access) -> str:
    """Prefer the ClusterRole, because the namespace's tenants could create a Role of the same name."""
    if await _exists(api, api_resources.CLUSTER_ROLES, access.role):
        return "ClusterRole"
    if await _exists(api, api_resources.ROLES, access.role, access.namespace):
        return "Role"
    raise errors.UsageError(
        f"{access.role} is neither a ClusterRole nor a Role in the namespace {access.namespace}",
        hint="the built-in roles are view, edit and admin",
    )


async def _exists(
    api: rest.Client, resource: api_resources.GroupVersionResource, name: str, namespace: str = ""
) -> bool:
    found = await api.list(resource, namespace, field_selector=f"metadata.name={name}")
    return any(item["metadata"]["name"] == name for item in found.items)


async def issue_certificate_kubeconfig(
    inventory: model.Inventory,
    state: states.ClusterState,
    user: str,
    groups: tuple[str, ...],
    expires: datetime.datetime,
    access: Access = _NO_ACCESS,
) -> str:
    """Issue a client certificate for `user` and return a kubeconfig with it.

    Raises: errors.UsageError if the CA expires earlier, errors.VerifyError if it cannot be recorded.
    """
    ca = (state.pki_dir / "ca.crt").read_bytes()
    record = _new_record(user, groups, expires, access, type="certificate")
    try:
        pair = user_certificate.issue(
            certificates.load_ca(certificates.Pair(ca, (state.pki_dir / "ca.key").read_bytes())),
            user,
            _signed_groups(credential_from_record(record)),
            datetime.datetime.now(datetime.UTC),
            expires,
        )
    except ValueError as error:
        raise errors.UsageError(f"no certificate can be issued for {user}: {error}") from error
    async with api_session.session(state) as api:
        await _create_record(api, record, access)
    return kubeconfig.render(
        cluster=inventory.settings.name,
        server=inventory.api_url,
        ca=ca,
        user=user,
        pair=pair,
        namespace=access.namespace,
        mergeable=True,
    )


async def issue_kubeconfig(
    inventory: model.Inventory,
    state: states.ClusterState,
    user: str,
    groups: tuple[str, ...],
    expires: datetime.datetime,
    access: Access = _NO_ACCESS,
) -> str:
    """Issue a token for `user` and return a kubeconfig with it.

    Raises: errors.UsageError or errors.VerifyError if the API servers do not accept it.
    """
    if upstream.uses_upstream(inventory, "kube-apiserver"):
        raise errors.UsageError(
            "upstream's API server does not accept KubeForge's user tokens",
            hint="add --certificate for a client certificate, which cannot be revoked before it expires; or "
            "use OIDC",
        )
    record = _new_record(user, groups, expires, access)
    name = record["metadata"]["name"]
    async with api_session.session(state) as api:
        created_record = await _create_record(api, record, access)
        token = user_token.sign_user_token(
            certificates.load_key((state.pki_dir / "sa.key").read_bytes()),
            user=user,
            groups=_signed_groups(credential_from_record(record)),
            record=name,
            uid=created_record["metadata"]["uid"],
            expires=expires,
        )
        ca = (state.pki_dir / "ca.crt").read_bytes()
        client_config = config.ClientConfig(server=api.config.server, ca=ca, token=token)
        async with api_session.connect(client_config) as user_client:
            try:
                await user_client.raw("GET", "/version")
            except api_errors.StatusError as error:
                await _delete_record(api, credential_from_record(created_record))
                raise errors.VerifyError(
                    f"the API rejects the credentials of {user}: {error.message}",
                    hint="an older cluster needs `kubeforge up` to enable user tokens",
                ) from error
    return kubeconfig.render(
        cluster=inventory.settings.name,
        server=inventory.api_url,
        ca=ca,
        user=user,
        token=token,
        namespace=access.namespace,
        mergeable=True,
    )


async def revoke_credentials(api: rest.Client, user: str, now: datetime.datetime) -> int:
    """Revoke all tokens of `user` and the roles of their certificates, and return the number of tokens."""
    credentials = [credential for credential in await list_credentials(api, now) if credential.user == user]
    for credential in credentials:
        if not credential.is_certificate:
            await _delete_record(api, credential)
        elif credential.role:
            await _delete(api, api_resources.ROLE_BINDINGS, credential.record, credential.namespace)
            without_role = {"data": {"namespace": None, "role": None}}
            await api.patch(api_resources.CONFIG_MAPS, credential.record, without_role, NAMESPACE)
    return sum(not credential.is_certificate for credential in credentials)


async def _delete_record(api: rest.Client, credential: Credential) -> None:
    await _delete(api, api_resources.CONFIG_MAPS, credential.record, NAMESPACE)
    if credential.role:
        # Nobody is in its group any more, so a webhook that keeps the binding must not fail a revocation.
        with contextlib.suppress(api_errors.StatusError):
            await api.delete(api_resources.ROLE_BINDINGS, credential.record, credential.namespace)


async def _delete(
    api: rest.Client, resource: api_resources.GroupVersionResource, name: str, namespace: str
) -> None:
    try:
        await api.delete(resource, name, namespace)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
