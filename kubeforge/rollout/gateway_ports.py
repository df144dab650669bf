"""Reads and writes the ports to which the gateway's Service sends its traffic.

They are an annotation of an IngressClass, and change for all nodes at once. The gateways change in waves, so
they serve both the old and the new ports until the annotation has changed.
"""

import contextlib

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.resources import INGRESS_CLASSES
from control_plane.client import rest
from control_plane.lib.gateway import ingress_classes
from kubeforge import api_session
from kubeforge.inventory import model
from kubeforge.state import local as states

_CLASS = "kubeforge-nginx"
_BEFORE_UPGRADE = "kubeforge.io/ports-before-upgrade"
_API_SECONDS = 10.0
SETTLE_SECONDS = 5.0
"""Seconds that the controller manager and kube-proxy get to follow the annotation."""


async def _read_class(api: rest.Client) -> meta.Object | None:
    try:
        found: meta.Object = await api.get(INGRESS_CLASSES, _CLASS)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
        return None
    return found


def read_previous(inventory: model.Inventory, state: states.ClusterState) -> tuple[int, int] | None:
    """Return the ports in use, if they are known and the inventory has others."""
    settings, found = inventory.settings.gateway, None
    if settings.enabled:
        with contextlib.suppress(api_session.ApiError):  # This run may be the API's repair.
            found = api_session.run(
                state, _read_class, patience=api_session.Patience.BRIEF, timeout=_API_SECONDS
            )
    ports = ingress_classes.read([found]).ports if found else None
    return None if ports == settings.ports else ports


def save_for_rollback(state: states.ClusterState) -> None:
    """Keep the ports of the release that the gateways are about to save. Raises: api_session.ApiError."""

    async def save(api: rest.Client) -> None:
        if found := await _read_class(api):
            # With the usual field manager, the next apply by `up` would remove the annotation.
            await _annotate(api, _BEFORE_UPGRADE, _ports_of(found), f"{api_session.FIELD_MANAGER}-upgrade")

    api_session.run(state, save, doing="the gateway's ports")


def roll_back(state: states.ClusterState) -> None:
    """Return to the ports from before the upgrade, as the gateways have. Raises: api_session.ApiError."""

    async def restore(api: rest.Client) -> None:
        found = await _read_class(api)
        if found and (saved := meta.annotations_of(found).get(_BEFORE_UPGRADE)) and saved != _ports_of(found):
            await _annotate(api, ingress_classes.PORTS, saved, api_session.FIELD_MANAGER)

    api_session.run(state, restore, doing="the gateway's ports", patience=api_session.Patience.LONG)


def _ports_of(ingress_class: meta.Object) -> str:
    return ",".join(map(str, ingress_classes.read([ingress_class]).ports))


async def _annotate(api: rest.Client, key: str, value: str, manager: str) -> None:
    await api.patch(
        INGRESS_CLASSES, _CLASS, {"metadata": {"annotations": {key: value}}}, field_manager=manager
    )
