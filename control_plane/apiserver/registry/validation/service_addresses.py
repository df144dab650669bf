"""Validation of a Service's cluster IPs and IP families, including dual-stack transitions.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateServiceClusterIPsRelatedFields,
validateUpgradeDowngradeClusterIPs, validateUpgradeDowngradeIPFamilies).
"""

from __future__ import annotations

from typing import Any, Final

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

_FAMILIES: Final = ("IPv4", "IPv6")
_FAMILY_POLICIES: Final = ("PreferDualStack", "RequireDualStack", "SingleStack")
ONCE: Final = "may not change once set"


def addresses_of(spec: Object) -> list[str]:
    """Returns ``clusterIPs``, or ``clusterIP`` for clients that set only that."""
    one = spec.get("clusterIP")
    return spec.get("clusterIPs") or ([one] if one else [])


def is_headless(spec: Object) -> bool:
    return addresses_of(spec) == ["None"]


def cluster_addresses(spec: Object, found: Found) -> None:
    if spec.get("type") == "ExternalName":
        return
    addresses, one = addresses_of(spec), spec.get("clusterIP") or ""
    if one and addresses[0] != one:
        text = "first value must match `clusterIP`"
        found.append(errors.field_invalid("spec.clusterIPs", addresses, text))
    elif addresses and not one:
        text = "must be empty when `clusterIP` is not specified"
        found.append(errors.field_invalid("spec.clusterIPs", addresses, text))
    families = spec.get("ipFamilies") or []
    seen: set[str] = set()
    for index, family in enumerate(families):
        if family not in _FAMILIES:
            found.append(errors.field_not_supported(f"spec.ipFamilies[{index}]", family, _FAMILIES))
        if family in seen:
            found.append(errors.field_duplicate(f"spec.ipFamilies[{index}]", family))
        seen.add(family)
    common.optional_one_of(spec.get("ipFamilyPolicy"), _FAMILY_POLICIES, "spec.ipFamilyPolicy", found)
    if _are_addresses(addresses, found) and not is_headless(spec):
        _match_families(addresses, families, found)


def _are_addresses(addresses: list[str], found: Found) -> bool:
    """Validates the IPs' syntax, and returns False if further checks would only add noise."""
    before = len(found)
    for index, text in enumerate(addresses):
        if index or text != "None":
            common.ip_address(text, f"spec.clusterIPs[{index}]", found)
        elif len(addresses) > 1:
            message = "'None' must be the first and only value"
            found.append(errors.field_invalid("spec.clusterIPs", addresses, message))
    good = len(found) == before
    if len(addresses) > 2:
        found.append(errors.field_invalid("spec.clusterIPs", addresses, "may only hold up to 2 values"))
    return good


def _match_families(addresses: list[str], families: list[str], found: Found) -> None:
    versions = []
    for text in addresses:
        parsed = validation_names.parse_ip(text)
        versions.append(f"IPv{parsed.version}" if parsed else "")
    if len(versions) > 1 and len(set(versions)) == 1:
        text = "may specify no more than one IP for each IP family"
        found.append(errors.field_invalid("spec.clusterIPs", addresses, text))
    for index, (version, family) in enumerate(zip(versions, families, strict=False)):
        if version != family and family in _FAMILIES:
            text = f"expected an {family} value as indicated by `ipFamilies[{index}]`"
            found.append(errors.field_invalid(f"spec.clusterIPs[{index}]", addresses[index], text))


def addresses_are_kept(new: Object, old: Object, found: Found) -> None:
    """Rejects changes to cluster IPs, except for adding or removing the secondary one."""
    if "ExternalName" in (new.get("type"), old.get("type")):
        return
    headless = is_headless(new), is_headless(old)
    if not all(headless):
        shown = addresses_of(new)
        _kept("clusterIP", shown, addresses_of(old), shown, new, found)
    if not any(headless):
        families = new.get("ipFamilies") or []
        _kept("ipFamily", families, old.get("ipFamilies") or [], addresses_of(new), new, found)


def _kept(one: str, new: list[str], old: list[str], addresses: list[str], spec: Object, found: Found) -> None:
    path = {"clusterIP": "spec.clusterIPs", "ipFamily": "spec.ipFamilies"}[one]

    def wrong(index: int, value: Any, text: str) -> None:
        found.append(errors.field_invalid(f"{path}[{index}]", value, text))

    if len(new) == len(old):
        for index, (after, before) in enumerate(zip(new, old, strict=True)):
            if after != before:
                wrong(index if one == "clusterIP" else 0, new, ONCE)
        return
    if len(new) < len(old) and not addresses:
        wrong(0, new or None, f"primary {one} can not be unset")
    if new and old and new[0] != old[0]:
        wrong(0, addresses, ONCE)
    if len(new) == 1 < len(old) and spec.get("ipFamilyPolicy") != "SingleStack":
        text = f"must be set to 'SingleStack' when releasing the secondary {one}"
        found.append(errors.field_invalid("spec.ipFamilyPolicy", spec.get("ipFamilyPolicy"), text))
