"""Matches DeviceTaintRules to devices, for the scheduler and the eviction controller.

Source: kubernetes pkg/controller/devicetainteviction (ruleMatchesDevice).
"""

from collections.abc import Mapping
from typing import Any


def rule_selects_device(rule: Mapping[str, Any], driver: str, pool: str, device: str) -> bool:
    """Whether a rule selects the device. A rule without a selector matches nothing."""
    selector = rule["spec"].get("deviceSelector")
    return selector is not None and all(
        selector.get(field) in (None, value)
        for field, value in (("driver", driver), ("pool", pool), ("device", device))
    )
