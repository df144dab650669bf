"""Finds the admission webhooks without which a write fails. No I/O."""

from collections.abc import Mapping

from control_plane.api import meta, selectors
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource

CONFIGURATIONS = tuple(
    GroupVersionResource("admissionregistration.k8s.io", "v1", f"{kind.lower()}s", kind, False)
    for kind in ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
)


def service_of(webhook: Object) -> meta.ObjectKey:
    """Return the webhook's Service. The key is empty if it has a URL instead."""
    reference = webhook["clientConfig"].get("service") or {}
    return meta.ObjectKey(reference.get("namespace", ""), reference.get("name", ""))


def must_admit(
    webhook: Object, operation: str, resource: str, labels: Mapping[str, str], namespace: Object
) -> bool:
    """Return whether a write to a core resource needs this webhook. matchConditions may exclude it."""

    def selects(field: str, values: Mapping[str, str]) -> bool:
        return selectors.from_label_selector(webhook.get(field) or {}).matches(values)

    if webhook.get("failurePolicy") == "Ignore" or webhook.get("matchConditions"):
        return False
    return (
        selects("namespaceSelector", meta.labels_of(namespace))
        and selects("objectSelector", labels)
        and any(
            {"", "*"} & set(rule["apiGroups"])
            and {resource, "*", "*/*"} & set(rule["resources"])
            and {operation, "*"} & set(rule["operations"])
            and rule.get("scope") != "Cluster"
            for rule in webhook.get("rules") or ()
        )
    )
