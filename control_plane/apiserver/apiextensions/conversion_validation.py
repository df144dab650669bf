"""Validates ``spec.conversion`` of a CRD.

Source: kubernetes/apiextensions-apiserver pkg/apis/apiextensions/validation/validation.go.
"""

import base64
import binascii
from collections.abc import Iterable

lazy from cryptography import x509

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import webhooks

_REVIEW_VERSIONS = ("v1", "v1beta1")
_STRATEGIES = ("None", "Webhook")


def validate(spec: Object, established: bool, old: Object | None) -> Iterable[FieldError]:
    conversion = spec.get("conversion")
    path = "spec.conversion"
    if conversion is None:
        return
    strategy = conversion.get("strategy")
    if strategy and strategy != "None" and spec.get("preserveUnknownFields"):
        text = "must be None if spec.preserveUnknownFields is true"
        yield errors.field_invalid(f"{path}.strategy", strategy, text)
    if not strategy:
        yield errors.field_required(f"{path}.strategy")
    elif strategy not in _STRATEGIES:
        yield errors.field_not_supported(f"{path}.strategy", strategy, _STRATEGIES)
    webhook = conversion.get("webhook") or {}
    config = webhook.get("clientConfig")
    versions: list[str] = webhook.get("conversionReviewVersions") or []
    if strategy != "Webhook":
        text = "should not be set when strategy is not set to Webhook"
        if config is not None:
            yield errors.field_forbidden(f"{path}.webhookClientConfig", text)
        if versions:
            yield errors.field_forbidden(f"{path}.conversionReviewVersions", text)
        return
    if config is None:
        yield errors.field_required(f"{path}.webhookClientConfig", "required when strategy is set to Webhook")
    else:
        yield from _validate_client_config(config, f"{path}.webhookClientConfig", established, old)
    old_webhook = ((old or {}).get("conversion") or {}).get("webhook") or {}
    old_review_versions = old_webhook.get("conversionReviewVersions") or []
    require_known_version = (
        old is None
        or not old_review_versions
        or any(name in _REVIEW_VERSIONS for name in old_review_versions)
    )
    yield from _validate_review_versions(versions, f"{path}.conversionReviewVersions", require_known_version)


def _validate_review_versions(
    versions: list[str], path: str, require_known_version: bool
) -> Iterable[FieldError]:
    if not versions:
        yield errors.field_required(path)
        return
    for index, name in enumerate(versions):
        if name in versions[:index]:
            yield errors.field_invalid(f"{path}[{index}]", name, "duplicate version")
            continue
        for problem in validation_names.is_dns1035_label(name):
            yield errors.field_invalid(f"{path}[{index}]", name, problem)
    if require_known_version and not any(name in _REVIEW_VERSIONS for name in versions):
        text = f"must include at least one of {', '.join(_REVIEW_VERSIONS)}"
        yield errors.field_invalid(path, versions, text)


def _validate_client_config(
    config: Object, path: str, is_established: bool, old: Object | None
) -> Iterable[FieldError]:
    field_errors: list[FieldError] = []
    webhooks.validate_url_or_service(config, path, field_errors)
    yield from field_errors
    bundle = config.get("caBundle")
    if bundle and is_established:
        old_bundle = (
            (((old or {}).get("conversion") or {}).get("webhook") or {}).get("clientConfig") or {}
        ).get("caBundle")
        if not old_bundle or not _ca_bundle_error(old_bundle):
            problem = _ca_bundle_error(bundle)
            if problem:
                yield errors.field_invalid(f"{path}.caBundle", bundle, problem)


def _ca_bundle_error(text: str) -> str:
    try:
        if x509.load_pem_x509_certificates(base64.b64decode(text)):
            return ""
    except ValueError, binascii.Error:
        pass
    return "unable to load root certificates: unable to parse bytes as PEM block"
