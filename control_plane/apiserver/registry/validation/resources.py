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
from control_plane.apiserver.registry.validation.common import FieldErrors

NameValidator = Callable[[str], tuple[str, ...]]


_CPU_AND_MEMORY: Final = frozenset(("cpu", "memory"))


@memo.bounded_cache(4096)
def _compare_quantities(left: str, right: str) -> int:
    return quantity.compare(left, right)


def validate_resources(
    resources: Object | None,
    claims: Collection[str],
    path: str,
    found: FieldErrors,
    *,
    of_pod: bool = False,
) -> None:
    """Validates requests and limits. ``claims`` holds the names in the pod's ``resourceClaims``."""
    if not resources:
        return
    limits, requests = resources.get("limits") or {}, resources.get("requests") or {}
    for section, amounts in (("limits", limits), ("requests", requests)):
        for name, text in amounts.items():
            sound, field_path = _is_valid_resource(name, text, of_pod), f"{path}.{section}[{name}]"
            if not sound:
                _validate_resource_name(name, field_path, found, of_pod)
                resource_names.validate_resource_quantity(name, text, field_path, found)
            if section == "requests":
                _validate_request_against_limit(name, text, limits.get(name), path, found)
            if not sound:
                _validate_huge_pages_multiple(name, text, field_path, found)
    lacks_main = _CPU_AND_MEMORY.isdisjoint(requests) and _CPU_AND_MEMORY.isdisjoint(limits)
    if lacks_main and any(map(resource_names.is_huge_pages, (*limits, *requests))):
        found.append(errors.field_forbidden(path, "HugePages require cpu or memory"))
    if resources.get("claims"):
        _validate_claim_references(resources["claims"], claims, f"{path}.claims", found)


@memo.bounded_cache(16_384)
def _is_valid_resource(name: str, text: str, of_pod: bool) -> bool:
    """Whether a resource name and quantity are valid. Cached, because pods repeat the same values."""
    field_errors: FieldErrors = []
    _validate_resource_name(name, "", field_errors, of_pod)
    resource_names.validate_resource_quantity(name, text, "", field_errors)
    _validate_huge_pages_multiple(name, text, "", field_errors)
    return not field_errors


def _validate_huge_pages_multiple(name: str, text: str, path: str, field_errors: FieldErrors) -> None:
    if resource_names.is_huge_pages(name) and not _is_multiple_of_page_size(name, text):
        detail = f"{text} is not positive integer multiple of {name}"
        field_errors.append(errors.field_invalid(path, text, detail))


def _validate_resource_name(name: str, path: str, field_errors: FieldErrors, of_pod: bool) -> None:
    problems = resource_names.name_errors(name) if of_pod else resource_names.container_name_errors(name)
    for message in problems:
        field_errors.append(errors.field_invalid(path, name, message))
    if of_pod and not problems and name not in ("cpu", "memory") and not resource_names.is_huge_pages(name):
        field_errors.append(errors.field_not_supported(path, name, ("cpu", "hugepages-", "memory")))


def _validate_request_against_limit(
    name: str, text: str, limit: str | None, path: str, field_errors: FieldErrors
) -> None:
    fixed = not resource_names.is_overcommit_allowed(name)
    if limit is None:
        if fixed:
            detail = "Limit must be set for non overcommitable resources"
            field_errors.append(errors.field_required(f"{path}.limits", detail))
        return
    order = 0 if limit == text else _compare_quantities(text, limit)
    if order and fixed:
        detail = f"must be equal to {name} limit of {limit}"
        field_errors.append(errors.field_invalid(f"{path}.requests", text, detail))
    elif order > 0:
        detail = f"must be less than or equal to {name} limit of {limit}"
        field_errors.append(errors.field_invalid(f"{path}.requests", text, detail))


def _is_multiple_of_page_size(name: str, text: str) -> bool:
    try:
        page = quantity.parse(name.removeprefix("hugepages-"))
    except ValueError:
        return False
    return page > 0 and page.denominator == 1 and quantity.value(text) % page == 0


def _validate_claim_references(
    used: list[Object], pod_claims: Collection[str], path: str, field_errors: FieldErrors
) -> None:
    names: set[str] = set()
    claims_with_request: set[str] = set()
    for index, claim in enumerate(used):
        name, request = claim.get("name") or "", claim.get("request") or ""
        field_path = f"{path}[{index}]"
        if not name:
            field_errors.append(errors.field_required(field_path))
            continue
        key = f"{name}/{request}" if request else name
        if name in names:
            field_errors.append(errors.field_duplicate(field_path, name))
        else:
            if request:
                common.validate_dns_label(request, f"{field_path}.request", field_errors)
            if key in names or (not request and name in claims_with_request):
                field_errors.append(errors.field_duplicate(field_path, key))
            names.add(key)
            claims_with_request.add(name)
        if name not in pod_claims:
            missing = errors.field_not_found(field_path, name)
            names_text = ": " + ", ".join(sorted(pod_claims)) if pod_claims else " which is empty"
            text = f"{missing.message}: must be one of the names in pod.spec.resourceClaims{names_text}"
            field_errors.append(FieldError(missing.reason, missing.field, text))


# ---- resources of the whole pod


def validate_pod_resources(spec: Object, claims: Collection[str], path: str, found: FieldErrors) -> None:
    resources = spec.get("resources")
    if resources is None:
        return
    field_path = f"{path}.resources"
    if (spec.get("os") or {}).get("name") == "windows":
        found.append(errors.field_forbidden(field_path, "may not be set for a windows pod"))
        return
    if resources.get("claims") is not None:
        text = "claims may not be set for Resources at pod-level"
        found.append(errors.field_forbidden(f"{field_path}.claims", text))
    validate_resources(resources, claims, field_path, found, of_pod=True)
    _validate_pod_covers_containers(spec, resources, field_path, found)


def aggregate_container_resources(spec: Object, section: str) -> dict[str, str]:
    """Returns the peak total of the containers' requests or limits.

    A regular init container is counted together with the sidecars that start before it.

    Source: k8s.io/component-helpers/resource/helpers.go (AggregateContainerRequests, -Limits).
    """
    running: dict[str, str] = {}
    for container in spec.get("containers") or ():
        _add_resource_list(running, _container_quantities(container, section))
    sidecars: dict[str, str] = {}
    highest: dict[str, str] = {}
    for container in spec.get("initContainers") or ():
        amounts = _container_quantities(container, section)
        if container.get("restartPolicy") == "Always":
            _add_resource_list(running, amounts)
            _add_resource_list(sidecars, amounts)
            amounts = sidecars
        else:
            amounts = {
                name: quantity.sum_quantities((text, sidecars.get(name, "0")))
                for name, text in amounts.items()
            }
        _max_resource_list(highest, amounts)
    _max_resource_list(running, highest)
    return running


def _container_quantities(container: Object, section: str) -> dict[str, str]:
    return (container.get("resources") or {}).get(section) or {}


def _add_resource_list(sums: dict[str, str], amounts: dict[str, str]) -> None:
    for name, text in amounts.items():
        sums[name] = quantity.add(sums[name], text) if name in sums else text


def _max_resource_list(sums: dict[str, str], amounts: dict[str, str]) -> None:
    for name, text in amounts.items():
        if name not in sums or quantity.compare(sums[name], text) < 0:
            sums[name] = text


def _validate_pod_covers_containers(
    spec: Object, resources: Object, path: str, field_errors: FieldErrors
) -> None:
    for section in ("requests", "limits"):
        pod_level = resources.get(section) or {}
        for name, text in aggregate_container_resources(spec, section).items() if pod_level else ():
            if name not in pod_level or (section == "limits" and not resource_names.is_huge_pages(name)):
                continue
            if quantity.compare(text, pod_level[name]) > 0:
                detail = f"must be greater than or equal to aggregate container {section} of {text}"
                field_errors.append(
                    errors.field_invalid(f"{path}.{section}[{name}]", pod_level[name], detail)
                )
    limits = resources.get("limits") or {}
    for index, container in enumerate(spec.get("containers") or () if limits else ()):
        for name, text in _container_quantities(container, "limits").items():
            if name in limits and quantity.compare(text, limits[name]) > 0:
                detail = f"must be less than or equal to pod limits of {limits[name]}"
                field_path = f"{path}.containers[{index}][{name}].limits"
                field_errors.append(errors.field_invalid(field_path, text, detail))
