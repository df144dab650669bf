"""Records the findings of the allocation repair as Warning Events.

An Event's name follows from its object and message. A lasting problem therefore has one Event at a time,
however many rounds and API servers find it.
"""

import hashlib
import logging
import socket
from collections.abc import Iterable
from typing import Final, NamedTuple

from control_plane.api import meta
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from control_plane.apiserver.storage.interface import BackendUnavailable

_LOG = logging.getLogger(__name__)
#: The first round delays the server's start.
_MAX_EVENTS_PER_ROUND: Final = 100
#: By the start of a reason: the action, the reporting controller, and the object's API version and kind.
_SOURCES: Final = {
    "ClusterIP": ("ClusterIPAllocation", "ipallocator-repair-controller", "v1", "Service"),
    "IPAddress": (
        "IPAddressAllocation",
        "ipallocator-repair-controller",
        "networking.k8s.io/v1",
        "IPAddress",
    ),
    "KubernetesDefaultServiceCIDR": (
        "ServiceCIDRCheck",
        "kubernetes-service-cidr-controller",
        "networking.k8s.io/v1",
        "ServiceCIDR",
    ),
    "Port": ("PortAllocation", "portallocator-repair-controller", "v1", "Service"),
}


class Finding(NamedTuple):
    """A problem with a Service, an IPAddress or a ServiceCIDR."""

    subject: Object
    reason: str
    message: str


async def record(events: GenericRegistry, findings: Iterable[Finding]) -> None:
    """Creates the Events that do not exist yet. A failure is only logged."""
    now = meta.format_micro_time(events.clock.now())
    new_events = [
        event
        for event in (_build_event(finding, now) for finding in findings)
        if events.store.peek(events.prefix, meta.namespace_of(event), meta.name_of(event)) is None
    ]
    info = RequestInfo(is_resource_request=True, path="", verb="create", version="v1", resource="events")
    for event in new_events[:_MAX_EVENTS_PER_ROUND]:
        _LOG.warning("%s: %s", event["reason"], event["message"])
        context = RequestContext(info=info, user=UserInfo("system:apiserver"))
        try:
            await events.create(context, meta.namespace_of(event), "", event, _skip_admission)
        except (StatusError, BackendUnavailable) as error:
            _LOG.warning("unable to record the remaining Events of the allocation repair: %s", error)
            return


async def _skip_admission(new: Object | None, old: Object | None) -> None:
    """The first round runs before admission is ready."""


def _build_event(finding: Finding, now: str) -> Object:
    action, controller, api_version, kind = next(
        source for prefix, source in _SOURCES.items() if finding.reason.startswith(prefix)
    )
    metadata = finding.subject["metadata"]
    digest = hashlib.sha256(f"{metadata.get('uid')} {finding.message}".encode()).hexdigest()[:16]
    reference = {field: metadata[field] for field in ("namespace", "name", "uid") if metadata.get(field)}
    return {
        "kind": "Event",
        "apiVersion": "v1",
        "metadata": {
            "name": f"{metadata['name']}.{digest}",
            "namespace": reference.get("namespace", "default"),
        },
        "involvedObject": {"kind": kind, "apiVersion": api_version, **reference},
        "reason": finding.reason,
        "message": finding.message,
        "source": {},
        "firstTimestamp": None,
        "lastTimestamp": None,
        "type": "Warning",
        "eventTime": now,
        "action": action,
        "reportingComponent": controller,
        "reportingInstance": f"{controller}-{socket.gethostname()}",
    }
