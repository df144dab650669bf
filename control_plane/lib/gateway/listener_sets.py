"""Implements ListenerSets, which add listeners to a Gateway that allows it.

Source: sigs.k8s.io/gateway-api, apis/v1/listenerset_types.go; GEP-1713.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from control_plane.api.meta import Object, ObjectKey, key_of, namespace_of
from control_plane.lib.gateway import listeners
from control_plane.lib.gateway.conditions_and_precedence import ConditionState, States, sort_key
from control_plane.lib.gateway.kinds import GROUP
from control_plane.lib.gateway.listeners import Listener
from control_plane.lib.gateway.model import ANY
from control_plane.lib.gateway.references import Owner


class AttachedListenerSet(msgspec.Struct, frozen=True):
    """A ListenerSet that references a Gateway. It has no listeners if the Gateway does not allow it."""

    item: Object
    states: States
    listeners: tuple[Listener, ...] = ()

    @property
    def is_accepted(self) -> bool:
        return self.states["Accepted"].is_true


def owner_of(item: Object) -> Owner:
    return Owner("ListenerSet", key_of(item))


def group_by_gateway(items: Iterable[Object]) -> dict[ObjectKey, list[Object]]:
    """Groups ListenerSets by Gateway, in order of precedence."""
    sets_by_gateway: dict[ObjectKey, list[Object]] = {}
    for listener_set in sorted(items, key=sort_key):
        parent = listener_set["spec"]["parentRef"]
        if parent.get("group", GROUP) == GROUP and parent.get("kind", "Gateway") == "Gateway":
            key = ObjectKey(parent.get("namespace") or namespace_of(listener_set), parent["name"])
            sets_by_gateway.setdefault(key, []).append(listener_set)
    return sets_by_gateway


def allowed_listener_namespaces(gateway: Object) -> Object:
    """Returns the Gateway's ``allowedListeners.namespaces``, with the default applied."""
    return {"from": "None", **((gateway["spec"].get("allowedListeners") or {}).get("namespaces") or {})}


def attach_listener_sets(
    gateway: Object,
    items: Iterable[Object],
    gateway_listeners: Sequence[Listener],
    reader: listeners.Reader,
    labels: Mapping[str, Mapping[str, str]],
) -> list[AttachedListenerSet]:
    """Attaches ListenerSets to a Gateway that has ``gateway_listeners``.

    ``labels`` has namespace labels.
    """
    result = []
    # A listener can only conflict with its port's protocol, or with a listener that has its hostname.
    accepted: dict[tuple[int, str], Listener] = {}
    is_allowed: dict[str, bool] = {}

    def remember(new_listeners: Iterable[Listener]) -> None:
        for listener in new_listeners:
            if listener.is_accepted:
                accepted[listener.public, ""] = accepted[listener.public, listener.host] = listener

    remember(gateway_listeners)
    for listener_set in items:
        namespace = namespace_of(listener_set)
        if namespace not in is_allowed:
            is_allowed[namespace] = listeners.is_namespace_allowed(
                allowed_listener_namespaces(gateway),
                namespace_of(gateway),
                namespace,
                labels.get(namespace) or {},
            )
        if not is_allowed[namespace]:
            rejected_condition = ConditionState(
                False, "NotAllowed", "the Gateway's allowedListeners do not allow this ListenerSet"
            )
            result.append(
                AttachedListenerSet(
                    listener_set, {"Accepted": rejected_condition, "Programmed": rejected_condition}
                )
            )
            continue
        specs = listener_set["spec"]["listeners"]
        rivals = [
            rival
            for spec in specs
            for host in ("", str(spec.get("hostname") or ANY).lower())
            if (rival := accepted.get((spec["port"], host)))
        ]
        set_listeners = reader.read(gateway, owner_of(listener_set), specs, rivals)
        remember(set_listeners)
        result.append(
            AttachedListenerSet(
                listener_set, _listener_set_conditions(gateway, set_listeners), tuple(set_listeners)
            )
        )
    return result


def _listener_set_conditions(gateway: Object, set_listeners: Sequence[Listener]) -> States:
    if problem := listeners.gateway_rejection_error(gateway):
        return {
            "Accepted": ConditionState(False, "ParentNotAccepted", problem.message),
            "Programmed": ConditionState(False, "ParentNotProgrammed", problem.message),
        }
    invalid_listeners = [listener for listener in set_listeners if not listener.is_valid]
    message = "; ".join(
        f"{listener.name}: {listener.states['Programmed'].message}" for listener in invalid_listeners
    )
    if len(invalid_listeners) == len(set_listeners):
        rejected_condition = ConditionState(False, "ListenersNotValid", message)
        return {"Accepted": rejected_condition, "Programmed": rejected_condition}
    accepted_condition = (
        ConditionState(True, "ListenersNotValid", message)
        if invalid_listeners
        else ConditionState(True, "Accepted")
    )
    if any(listener.is_programmed for listener in set_listeners):
        return {"Accepted": accepted_condition, "Programmed": ConditionState(True, "Programmed")}
    return {
        "Accepted": accepted_condition,
        "Programmed": ConditionState(False, "ParentNotProgrammed", "the Gateway has no address yet"),
    }
