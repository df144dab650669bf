"""The table of all strategies, by group and resource; what is not in it has the plain strategy.

A strategy also has the field selectors of its kind.

Source: kubernetes/kubernetes pkg/registry/*/*/strategy.go.
"""

from collections.abc import Callable

import msgspec

from control_plane.api import scheme
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import workloads as workload_defaults
from control_plane.apiserver.registry.strategies import (
    certificates,
    cluster,
    core,
    extension,
    legacy_annotations,
    pods,
    scheduling,
    services,
    storage,
    workloads,
)
from control_plane.apiserver.registry.strategy import Strategy, no_defaults
from control_plane.apiserver.registry.validation import kinds, required, toleration_operators
from control_plane.apiserver.registry.warnings import others as warnings

_TABLE: dict[tuple[str, str], Strategy] = {
    **core.STRATEGIES,
    **pods.STRATEGIES,
    **services.STRATEGIES,
    **workloads.STRATEGIES,
    **cluster.STRATEGIES,
    **extension.STRATEGIES,
    **certificates.STRATEGIES,
    **storage.STRATEGIES,
    **scheduling.STRATEGIES,
}

#: Defaults of served versions that are not the stored one.
_OTHER_VERSIONS: dict[tuple[str, str, str], Callable[[Object], None]] = {
    ("autoscaling", "v1", "horizontalpodautoscalers"): workload_defaults.default_autoscaler_v1,
}


def strategy_for(resource: scheme.Resource, *, event_ttl: int) -> Strategy:
    """The strategy of a stored resource."""
    key = (resource.group, resource.resource)
    strategy = _TABLE.get(key)
    if strategy is None:
        check = required.build_validator(resource.gvk)
        strategy = Strategy(validate=check, validate_update=lambda new, old: check(new))
    if key == ("", "events"):
        strategy = msgspec.structs.replace(strategy, ttl=event_ttl)
    if key in warnings.WARNINGS_BY_RESOURCE:
        strategy = msgspec.structs.replace(
            strategy,
            warnings=warnings.WARNINGS_BY_RESOURCE[key],
            status_warnings=warnings.STATUS_WARNINGS_BY_RESOURCE.get(key),
        )
    strategy = legacy_annotations.with_annotations_dropped(key, strategy)
    return toleration_operators.with_operator_validation(key, kinds.with_shared_validation(key, strategy))


def defaulter_for(resource: scheme.Resource) -> Callable[[Object], None]:
    """Defaulting of a version that is served by conversion."""
    key = (resource.group, resource.version, resource.resource)
    if key in _OTHER_VERSIONS:
        return _OTHER_VERSIONS[key]
    strategy = _TABLE.get((resource.group, resource.resource))
    if strategy is None or resource.group == "events.k8s.io":
        return no_defaults
    return strategy.default


__all__ = ["defaulter_for", "strategy_for"]
