"""Builds endpoints and EndpointSlices, and summarizes plans for them."""

from collections.abc import Iterable

from control_plane.api.meta import Object
from control_plane.controller_manager.service import pod_endpoints
from control_plane.controller_manager.service.slice_plan import Plan, has_slice_changed

WEB, OTHER = (("", "TCP", 8080, ""),), (("", "TCP", 9090, ""),)
SERVICE: Object = {"metadata": {"name": "s", "uid": "now"}}


def endpoints(*uids: str) -> dict[str, Object]:
    return {uid: {"addresses": [uid], "targetRef": {"uid": uid}} for uid in uids}


def endpoint_slice(
    name: str, uids: Iterable[str] = (), ports: tuple[pod_endpoints.Port, ...] = WEB, owner: str = "now"
) -> Object:
    return {
        "metadata": {"name": name, "ownerReferences": [{"uid": owner}]},
        "endpoints": list(endpoints(*uids).values()),
        "ports": pod_endpoints.slice_ports(ports),
    }


def summarize_plan(slice_plan: Plan) -> tuple[dict[str, list[str]], list[str]]:
    """The endpoints of written slices by name (a new slice has none), and the deleted slices."""
    written = {
        slot.item["metadata"]["name"] if slot.item else "": [
            endpoint["addresses"][0] for endpoint in slot.endpoints
        ]
        for slot in slice_plan.slots
        if has_slice_changed(slot) or slot.item is None
    }
    return written, [deleted["metadata"]["name"] for deleted in slice_plan.gone]
