"""Validation of requests and limits, of containers and of whole pods.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateResourceRequirements,
validateResourceClaimNames, validatePodResources).
"""

from collections.abc import Callable, Collection
from typing import Final

from control_plane.api import errors, memo, quantity
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, resource_names
from control_plane.apiserver.registry.validation.common import FieldErrors

type NameValidator = Callable[[str], tuple[str, ...]]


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
            is_valid, field_path = _is_valid_resource(name, text, of_pod), f"{path}.{section}[{name}]"
            if not is_valid:
                _validate_resource_name(name, field_path, found, of_pod)
                resource_names.validate_resource_quantity(name, text, field_path, found)
            if section == "requests":
                _validate_request_against_limit(name, text, limits.get(name), path, found)
            if not is_valid:
                _validate_huge_pages_multiple(name, text, field_path, found)
    lacks_cpu_and_memory = _CPU_AND_MEMORY.isdisjoint(requests) and _CPU_AND_MEMORY.isdisjoint(limits)
    if lacks_cpu_and_memory and any(map(resource_names.is_huge_pages, (*limits, *requests))):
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


def _validate_resource_name(name: str, path: str, field_errors: FieldErrors, is_pod_level: bool) -> None:
    problems = (
        resource_names.name_errors(name) if is_pod_level else resource_names.container_name_errors(name)
    )
    for message in problems:
        field_errors.append(errors.field_invalid(path, name, message))
    if (
        is_pod_level
        and not problems
        and name not in ("cpu", "memory")
        and not resource_names.is_huge_pages(name)
    ):
        field_errors.append(errors.field_not_supported(path, name, ("cpu", "hugepages-", "memory")))


def _validate_request_against_limit(
    name: str, text: str, limit: str | None, path: str, field_errors: FieldErrors
) -> None:
    must_equal_limit = not resource_names.is_overcommit_allowed(name)
    if limit is None:
        if must_equal_limit:
            detail = "Limit must be set for non overcommitable resources"
            field_errors.append(errors.field_required(f"{path}.limits", detail))
        return
    comparison = 0 if limit == text else _compare_quantities(text, limit)
    if comparison and must_equal_limit:
        detail = f"must be equal to {name} limit of {limit}"
        field_errors.append(errors.field_invalid(f"{path}.requests", text, detail))
    elif comparison > 0:
        detail = f"must be less than or equal to {name} limit of {limit}"
        field_errors.append(errors.field_invalid(f"{path}.requests", text, detail))


def _is_multiple_of_page_size(name: str, text: str) -> bool:
    try:
        page_size = quantity.parse(name.removeprefix("hugepages-"))
    except ValueError:
        return False
    return page_size > 0 and page_size.denominator == 1 and quantity.value(text) % page_size == 0


def _validate_claim_references(
    used_claims: list[Object], pod_claims: Collection[str], path: str, field_errors: FieldErrors
) -> None:
    names: set[str] = set()
    claims_with_request: set[str] = set()
    for index, claim in enumerate(used_claims):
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
            not_found_error = errors.field_not_found(field_path, name)
            names_text = ": " + ", ".join(sorted(pod_claims)) if pod_claims else " which is empty"
            text = (
                f"{not_found_error.message}: must be one of the names in pod.spec.resourceClaims{names_text}"
            )
            field_errors.append(FieldError(not_found_error.reason, not_found_error.field, text))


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
    running_total: dict[str, str] = {}
    for container in spec.get("containers") or ():
        _add_resource_list(running_total, _container_quantities(container, section))
    sidecars: dict[str, str] = {}
    init_peak: dict[str, str] = {}
    for container in spec.get("initContainers") or ():
        amounts = _container_quantities(container, section)
        if container.get("restartPolicy") == "Always":
            _add_resource_list(running_total, amounts)
            _add_resource_list(sidecars, amounts)
            amounts = {name: sidecars[name] for name in amounts}
        else:
            amounts = {
                name: quantity.sum_quantities((text, sidecars.get(name, "0")))
                for name, text in amounts.items()
            }
        _max_resource_list(init_peak, amounts)
    _max_resource_list(running_total, init_peak)
    return running_total


def _container_quantities(container: Object, section: str) -> dict[str, str]:
    return (container.get("resources") or {}).get(section) or {}


def _add_resource_list(totals: dict[str, str], amounts: dict[str, str]) -> None:
    for name, text in amounts.items():
        totals[name] = quantity.add(totals[name], text) if name in totals else text


def _max_resource_list(totals: dict[str, str], amounts: dict[str, str]) -> None:
    for name, text in amounts.items():
        if name not in totals or quantity.compare(totals[name], text) < 0:
            totals[name] = text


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
