"""Validation of requests and limits, of containers and of whole pods.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateResourceRequirements,
validateResourceClaimNames, validatePodResources).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from control_plane.api import errors, memo, quantity
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, resource_names
from control_plane.apiserver.registry.validation.common import Found

Problems = Callable[[str], tuple[str, ...]]


_MAIN: Final = frozenset(("cpu", "memory"))


@memo.bounded_cache(4096)
def _order(left: str, right: str) -> int:
    return quantity.compare(left, right)


def validate_resources(
    resources: Object | None, claims: Collection[str], path: str, found: Found, *, of_pod: bool = False
) -> None:
    """Validates requests and limits. ``claims`` holds the names in the pod's ``resourceClaims``."""
    if not resources:
        return
    limits, requests = resources.get("limits") or {}, resources.get("requests") or {}
    for side, amounts in (("limits", limits), ("requests", requests)):
        for name, text in amounts.items():
            sound, where = _is_valid(name, text, of_pod), f"{path}.{side}[{name}]"
            if not sound:
                _name(name, where, found, of_pod)
                resource_names.amount(name, text, where, found)
            if side == "requests":
                _against_limit(name, text, limits.get(name), path, found)
            if not sound:
                _whole_pages(name, text, where, found)
    lacks_main = _MAIN.isdisjoint(requests) and _MAIN.isdisjoint(limits)
    if lacks_main and any(map(resource_names.is_huge_pages, (*limits, *requests))):
        found.append(errors.field_forbidden(path, "HugePages require cpu or memory"))
    if resources.get("claims"):
        _claims(resources["claims"], claims, f"{path}.claims", found)


@memo.bounded_cache(16_384)
def _is_valid(name: str, text: str, of_pod: bool) -> bool:
    """Whether a resource name and quantity are valid. Cached, because pods repeat the same values."""
    found: Found = []
    _name(name, "", found, of_pod)
    resource_names.amount(name, text, "", found)
    _whole_pages(name, text, "", found)
    return not found


def _whole_pages(name: str, text: str, path: str, found: Found) -> None:
    if resource_names.is_huge_pages(name) and not _divisible(name, text):
        detail = f"{text} is not positive integer multiple of {name}"
        found.append(errors.field_invalid(path, text, detail))


def _name(name: str, path: str, found: Found, of_pod: bool) -> None:
    problems = resource_names.problems(name) if of_pod else resource_names.container_problems(name)
    for message in problems:
        found.append(errors.field_invalid(path, name, message))
    if of_pod and not problems and name not in ("cpu", "memory") and not resource_names.is_huge_pages(name):
        found.append(errors.field_not_supported(path, name, ("cpu", "hugepages-", "memory")))


def _against_limit(name: str, text: str, limit: str | None, path: str, found: Found) -> None:
    fixed = not resource_names.may_be_overcommitted(name)
    if limit is None:
        if fixed:
            detail = "Limit must be set for non overcommitable resources"
            found.append(errors.field_required(f"{path}.limits", detail))
        return
    order = 0 if limit == text else _order(text, limit)
    if order and fixed:
        detail = f"must be equal to {name} limit of {limit}"
        found.append(errors.field_invalid(f"{path}.requests", text, detail))
    elif order > 0:
        detail = f"must be less than or equal to {name} limit of {limit}"
        found.append(errors.field_invalid(f"{path}.requests", text, detail))


def _divisible(name: str, text: str) -> bool:
    try:
        page = quantity.parse(name.removeprefix("hugepages-"))
    except ValueError:
        return False
    return page > 0 and page.denominator == 1 and quantity.value(text) % page == 0


def _claims(used: list[Object], known: Collection[str], path: str, found: Found) -> None:
    names: set[str] = set()
    begun: set[str] = set()
    for index, claim in enumerate(used):
        name, request = claim.get("name") or "", claim.get("request") or ""
        where = f"{path}[{index}]"
        if not name:
            found.append(errors.field_required(where))
            continue
        key = f"{name}/{request}" if request else name
        if name in names:
            found.append(errors.field_duplicate(where, name))
        else:
            if request:
                common.label(request, f"{where}.request", found)
            if key in names or (not request and name in begun):
                found.append(errors.field_duplicate(where, key))
            names.add(key)
            begun.add(name)
        if name not in known:
            missing = errors.field_not_found(where, name)
            listed = ": " + ", ".join(sorted(known)) if known else " which is empty"
            text = f"{missing.message}: must be one of the names in pod.spec.resourceClaims{listed}"
            found.append(FieldError(missing.reason, missing.field, text))


# ---- resources of the whole pod


def validate_pod_resources(spec: Object, claims: Collection[str], path: str, found: Found) -> None:
    resources = spec.get("resources")
    if resources is None:
        return
    where = f"{path}.resources"
    if (spec.get("os") or {}).get("name") == "windows":
        found.append(errors.field_forbidden(where, "may not be set for a windows pod"))
        return
    if resources.get("claims") is not None:
        text = "claims may not be set for Resources at pod-level"
        found.append(errors.field_forbidden(f"{where}.claims", text))
    validate_resources(resources, claims, where, found, of_pod=True)
    _check_against_containers(spec, resources, where, found)


def aggregate(spec: Object, side: str) -> dict[str, str]:
    """Returns the peak total of the containers' requests or limits.

    A regular init container is counted together with the sidecars that start before it.

    Source: k8s.io/component-helpers/resource/helpers.go (AggregateContainerRequests, -Limits).
    """
    running: dict[str, str] = {}
    for container in spec.get("containers") or ():
        _add(running, _amounts(container, side))
    sidecars: dict[str, str] = {}
    highest: dict[str, str] = {}
    for container in spec.get("initContainers") or ():
        amounts = _amounts(container, side)
        if container.get("restartPolicy") == "Always":
            _add(running, amounts)
            _add(sidecars, amounts)
            amounts = sidecars
        else:
            amounts = {
                name: quantity.total((text, sidecars.get(name, "0"))) for name, text in amounts.items()
            }
        _raise_to(highest, amounts)
    _raise_to(running, highest)
    return running


def _amounts(container: Object, side: str) -> dict[str, str]:
    return (container.get("resources") or {}).get(side) or {}


def _add(sums: dict[str, str], amounts: dict[str, str]) -> None:
    for name, text in amounts.items():
        sums[name] = quantity.add(sums[name], text) if name in sums else text


def _raise_to(sums: dict[str, str], amounts: dict[str, str]) -> None:
    for name, text in amounts.items():
        if name not in sums or quantity.compare(sums[name], text) < 0:
            sums[name] = text


def _check_against_containers(spec: Object, resources: Object, path: str, found: Found) -> None:
    for side in ("requests", "limits"):
        own = resources.get(side) or {}
        for name, text in aggregate(spec, side).items() if own else ():
            if name not in own or (side == "limits" and not resource_names.is_huge_pages(name)):
                continue
            if quantity.compare(text, own[name]) > 0:
                detail = f"must be greater than or equal to aggregate container {side} of {text}"
                found.append(errors.field_invalid(f"{path}.{side}[{name}]", own[name], detail))
    limits = resources.get("limits") or {}
    for index, container in enumerate(spec.get("containers") or () if limits else ()):
        for name, text in _amounts(container, "limits").items():
            if name in limits and quantity.compare(text, limits[name]) > 0:
                detail = f"must be less than or equal to pod limits of {limits[name]}"
                where = f"{path}.containers[{index}][{name}].limits"
                found.append(errors.field_invalid(where, text, detail))
