"""Computes the status conditions of a Gateway.

Source: sigs.k8s.io/gateway-api, apis/v1/gateway_types.go (GatewayConditionType and its reasons).
"""

from collections.abc import Sequence

from control_plane.api.meta import Object
from control_plane.lib.gateway import client_certificates, listeners
from control_plane.lib.gateway.conditions_and_precedence import ConditionState, States
from control_plane.lib.gateway.listeners import Listener
from control_plane.lib.gateway.references import Problem


def compute_conditions(
    gateway: Object, own_listeners: Sequence[Listener], unresolved: Problem | None
) -> States:
    """Returns a Gateway's conditions, given its listeners and its unresolved reference, if any."""
    accepted_condition = _accepted_condition(gateway, own_listeners)
    conditions = {
        "Accepted": accepted_condition,
        "Programmed": _programmed_condition(accepted_condition, own_listeners),
        "ResolvedRefs": _resolved_refs_condition(own_listeners, unresolved),
    }
    if client_certificates.allows_insecure_fallback(gateway):
        message = "clients without a valid certificate are allowed"
        conditions["InsecureFrontendValidationMode"] = ConditionState(True, "ConfigurationChanged", message)
    return conditions


def _accepted_condition(gateway: Object, own_listeners: Sequence[Listener]) -> ConditionState:
    if problem := listeners.gateway_rejection_error(gateway):
        return ConditionState(False, problem.reason, problem.message)
    if invalid_listeners := [listener for listener in own_listeners if not listener.is_accepted]:
        message = "; ".join(
            f"{listener.name}: {listener.states['Accepted'].message}" for listener in invalid_listeners
        )
        return ConditionState(len(invalid_listeners) < len(own_listeners), "ListenersNotValid", message)
    return ConditionState(True, "Accepted")


def _programmed_condition(
    accepted_condition: ConditionState, own_listeners: Sequence[Listener]
) -> ConditionState:
    if not accepted_condition.is_true:
        return ConditionState(False, "Invalid", accepted_condition.message)
    if any(listener.is_programmed for listener in own_listeners):
        return ConditionState(True, "Programmed")
    return ConditionState(False, "Invalid", own_listeners[0].states["Programmed"].message)


def _resolved_refs_condition(
    own_listeners: Sequence[Listener], refs_problem: Problem | None
) -> ConditionState:
    if refs_problem:
        return ConditionState(False, refs_problem.reason, refs_problem.message)
    if invalid_listeners := [
        listener for listener in own_listeners if not listener.states["ResolvedRefs"].is_true
    ]:
        message = "; ".join(
            f"{listener.name}: {listener.states['ResolvedRefs'].message}" for listener in invalid_listeners
        )
        return ConditionState(False, "ListenersNotResolved", message)
    return ConditionState(True, "ResolvedRefs")
