"""Reduces pods to their network identity for the services on workers that read all pods.

RBAC cannot grant a part of an object, and root on a worker has these services' credentials. The reduced pod
has only the fields listed here, so it has no ``env``, arguments, volumes or annotations that repeat them.
"""

from collections.abc import Sequence

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.endpoints import encoded_cache
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry, Event

_GROUPS = frozenset(("system:kube-networks", "system:log-shippers"))
_USERS = frozenset(("system:serviceaccount:kube-system:coredns",))


class _Part(msgspec.Struct, rename="camel", omit_defaults=True):
    """Decoding skips the fields that a subclass does not declare."""


class _Annotations(_Part):
    config_hash: str | None = msgspec.field(default=None, name="kubernetes.io/config.hash")


class _Metadata(_Part):
    name: str | None = None
    namespace: str | None = None
    uid: str | None = None
    resource_version: str | None = None
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None
    labels: Object | None = None
    annotations: _Annotations | None = None


class _Container(_Part):
    name: str | None = None
    ports: list[Object] | None = None
    restart_policy: str | None = None


class _Spec(_Part):
    containers: list[_Container] | None = None
    init_containers: list[_Container] | None = None
    node_name: str | None = None
    host_network: bool | None = None


class _Status(_Part):
    phase: str | None = None
    pod_ip: str | None = msgspec.field(default=None, name="podIP")
    pod_ips: list[Object] | None = msgspec.field(default=None, name="podIPs")


class _Pod(_Part):
    kind: str | None = None
    api_version: str | None = None
    metadata: _Metadata | None = None
    spec: _Spec | None = None
    status: _Status | None = None


_decode_pod = msgspec.json.Decoder(_Pod).decode


def applies_to(context: RequestContext) -> bool:
    """Returns whether this request reads pods for a user that gets only reduced ones."""
    info, user = context.info, context.user
    return (
        info.resource == "pods"
        and not info.group
        and (user.name in _USERS or not _GROUPS.isdisjoint(user.groups))
    )


def _reduce(data: bytes) -> bytes:
    return msgspec.json.encode(_decode_pod(data))


def redact(entry: Entry) -> Entry:
    return msgspec.structs.replace(entry, data=encoded_cache.shared_cache.get(_reduce, entry))


async def redact_all(entries: Sequence[Entry]) -> list[Entry]:
    """Reduces a list without stalling other requests."""
    result, pacer = [], offloading.Pacer()
    for entry in entries:
        result.append(redact(entry))
        if pacer.is_pause_due:
            await pacer.pause()
    return result


class _RedactedEvent:
    """The key of the reduced event among an event's forms."""


def redact_event(event: Event, *, with_previous: bool) -> Event:
    """Reduces a watch event. All watchers share the conversion of its object."""
    data = event.forms.get(_RedactedEvent)
    if data is None:
        data = event.forms[_RedactedEvent] = _reduce(event.entry.data)
    previous = redact(event.previous) if with_previous and event.previous is not None else None
    return Event(event.type, msgspec.structs.replace(event.entry, data=data), previous)
