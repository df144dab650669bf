"""Issues expiring user tokens. Each has a record in the API, and deleting that revokes it."""

from __future__ import annotations

import contextlib
import datetime
import secrets
from collections.abc import AsyncIterator

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources as api_resources
from control_plane.api.meta import Object
from control_plane.client import config, rest
from control_plane.lib.tls import certificates
from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.stages.builtin_objects import admin_client, manifests
from kubeforge.stages.pki import kubeconfig, user_token
from kubeforge.state import local as states

NAMESPACE = "kube-system"
LABELS = {"kubeforge.io/credential": "user", **manifests.MANAGED_BY}
LONGEST = datetime.timedelta(days=365)
_RESERVED = "system:"
_ALPHABET = "abcdefghijklmnopqrstuvwxyz0123456789"
_TIME = "%Y-%m-%dT%H:%M:%SZ"


class Credential(msgspec.Struct, frozen=True, kw_only=True):
    """The record of a user's token."""

    record: str
    user: str
    groups: tuple[str, ...]
    expires: datetime.datetime


def check(user: str, groups: tuple[str, ...], lasts: datetime.timedelta) -> None:
    """Raise ValueError if the user name, a group name or the lifetime is invalid."""
    for name in (user, *groups):
        if not name or name != name.strip() or "," in name or not name.isprintable():
            raise ValueError(f"{name!r} is not a valid user or group name")
        if name.startswith(_RESERVED):
            raise ValueError(
                f"{name} is reserved by Kubernetes; user and group names must not begin with {_RESERVED}"
            )
    if not datetime.timedelta() < lasts <= LONGEST:
        raise ValueError(f"the lifetime of a kubeconfig must be positive and at most {LONGEST.days}d")


def of_record(record: Object) -> Credential:
    data = record["data"]
    return Credential(
        record=record["metadata"]["name"],
        user=data["user"],
        groups=tuple(group for group in data["groups"].split(",") if group),
        expires=datetime.datetime.strptime(data["expires"], _TIME).replace(tzinfo=datetime.UTC),
    )


async def credentials(api: rest.Client, now: datetime.datetime) -> tuple[Credential, ...]:
    """Return the valid credentials sorted by user, and delete the records of expired ones."""
    selector = ",".join(f"{name}={value}" for name, value in LABELS.items())
    found = await api.list(api_resources.CONFIG_MAPS, NAMESPACE, label_selector=selector)
    every = [of_record(record) for record in found.items]
    for one in every:
        if one.expires <= now:
            await _delete(api, one)
    return tuple(sorted((one for one in every if one.expires > now), key=lambda one: (one.user, one.expires)))


async def issue(
    inventory: model.Inventory,
    state: states.ClusterState,
    user: str,
    groups: tuple[str, ...],
    expires: datetime.datetime,
) -> str:
    """Issue a token for `user` and return a kubeconfig with it.

    Raises: errors.VerifyError if the API servers do not accept it.
    """
    name = "kubeforge-user-" + "".join(secrets.choice(_ALPHABET) for _ in range(10))
    record = {
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": LABELS},
        "data": {"user": user, "groups": ",".join(groups), "expires": expires.strftime(_TIME)},
    }
    async with session(inventory, state) as api:
        made = await api.create(api_resources.CONFIG_MAPS, record, NAMESPACE)
        token = user_token.sign(
            certificates.load_key((state.pki / "sa.key").read_bytes()),
            user=user,
            groups=groups,
            record=name,
            uid=made["metadata"]["uid"],
            expires=expires,
        )
        ca = (state.pki / "ca.crt").read_bytes()
        asked = config.ClientConfig(server=api.config.server, ca=ca, token=token)
        async with rest.Client(asked, user_agent=admin_client.FIELD_MANAGER) as person:
            try:
                await person.raw("GET", "/version")
            except api_errors.StatusError as error:
                await _delete(api, of_record(made))
                raise errors.VerifyError(
                    f"the API rejects the credentials of {user}: {error.message}",
                    hint="an older cluster needs `kubeforge up` to enable user tokens",
                ) from error
    return kubeconfig.render(
        cluster=inventory.settings.name, server=inventory.api_url, ca=ca, user=user, pair=None, token=token
    )


async def revoke(api: rest.Client, user: str, now: datetime.datetime) -> int:
    """Revoke all credentials of `user`, and return their number."""
    own = [one for one in await credentials(api, now) if one.user == user]
    for one in own:
        await _delete(api, one)
    return len(own)


async def _delete(api: rest.Client, credential: Credential) -> None:
    try:
        await api.delete(api_resources.CONFIG_MAPS, credential.record, NAMESPACE)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise


@contextlib.asynccontextmanager
async def session(inventory: model.Inventory, state: states.ClusterState) -> AsyncIterator[rest.Client]:
    """Yield an API client with admin credentials.

    Raises: errors.VerifyError if the API is unavailable or rejects a request.
    """
    try:
        async with admin_client.client(state) as api:
            yield api
    except rest.Unavailable as error:
        raise errors.VerifyError(
            f"the API at {inventory.api_url} is unavailable: {admin_client.reason(error)}",
            hint="see: kubeforge status, and kubeforge logs -u kube-apiserver",
        ) from error
    except api_errors.StatusError as error:
        raise errors.VerifyError(f"the API rejected a request: {error.message}") from error
