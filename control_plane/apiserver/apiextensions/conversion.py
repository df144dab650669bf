"""Converts custom resources between versions.

The ``None`` strategy only changes the apiVersion. ``Webhook`` converts a batch in one call, and immutable
metadata such as the name and UID is checked afterwards.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/conversion (nop_converter.go, webhook_converter.go,
metrics.go).
"""

import base64
import functools
import time
import uuid
from collections.abc import Callable, Mapping
from typing import Protocol

from prometheus_client import Histogram

from control_plane.api.errors import FieldError, StatusError
from control_plane.api.meta import Object
from control_plane.api.structured.values import go_type_name
from control_plane.apiserver import offloading
from control_plane.apiserver.apiextensions.compiled import CompiledSchema
from control_plane.apiserver.apiextensions.crd_info import CrdInfo
from control_plane.apiserver.registry.validation import objectmeta
from control_plane.apiserver.webhook import client
from control_plane.apiserver.webhook.error_messages import CallFailed

TIMEOUT = 30.0
_REVIEW_VERSIONS = ("v1", "v1beta1")
_BUCKETS = (
    0.001,
    0.002,
    0.004,
    0.008,
    0.016,
    0.032,
    0.064,
    0.128,
    0.256,
    0.512,
    1.024,
    2.048,
    4.096,
    8.192,
    16.384,
)
_IMMUTABLE_FIELDS = ("name", "namespace", "uid")
_MUTABLE_METADATA_FIELDS = ("labels", "annotations")

_DURATION = Histogram(
    "apiserver_crd_conversion_webhook_duration_seconds",
    "Conversion webhook request latency",
    ("failure_type", "result"),
    buckets=_BUCKETS,
)
_LEGACY_DURATION = Histogram(
    "apiserver_crd_webhook_conversion_duration_seconds",
    "CRD webhook conversion duration in seconds",
    ("crd_name", "from_version", "to_version", "succeeded"),
    buckets=_BUCKETS,
)


#: Builds the error for a failed call from a message.
type ErrorFactory = Callable[[str], StatusError]


class Converter(Protocol):
    """A CRD's conversion strategy."""

    async def convert(self, objects: list[Object], version: str, *, prune: bool = True) -> list[Object]:
        """Converts the objects to ``version``, possibly in place. Those already in it are unchanged.

        Without ``prune``, they keep the fields that this version lacks, for a conversion back.

        Raises: StatusError.
        """


def convert_without_webhook(obj: Object, api_version: str, compiled: CompiledSchema) -> None:
    """Converts an object without a webhook, by setting its apiVersion and pruning it."""
    obj["apiVersion"] = api_version
    compiled.prune(obj)


class NoneConverter:
    """Implements the ``None`` conversion strategy."""

    def __init__(self, crd: CrdInfo, compiled: Mapping[str, CompiledSchema]) -> None:
        self._crd = crd
        self._compiled_schemas = compiled

    async def convert(self, objects: list[Object], version: str, *, prune: bool = True) -> list[Object]:
        api_version = self._crd.api_version(version)
        pacer = offloading.Pacer()
        for obj in objects:
            if pacer.is_pause_due:
                await pacer.pause()
            if not prune:
                obj["apiVersion"] = api_version
            elif obj.get("apiVersion") != api_version:
                await offloading.run(
                    convert_without_webhook, obj, api_version, self._compiled_schemas[version]
                )
        return objects


class WebhookConverter:
    """Converts objects by sending a ConversionReview to the CRD's webhook."""

    def __init__(
        self,
        crd: CrdInfo,
        compiled: Mapping[str, CompiledSchema],
        clients: Callable[[client.ClientConfig], client.WebhookClient],
    ) -> None:
        self._crd = crd
        self._compiled_schemas = compiled
        webhook = crd.conversion.get("webhook") or {}
        versions = webhook.get("conversionReviewVersions") or ()
        self._review_version = next(
            (candidate for candidate in versions if candidate in _REVIEW_VERSIONS), "v1"
        )
        self._client_config = _parse_client_config(webhook.get("clientConfig") or {})
        self._client_manager = clients

    def _error_factory(self, source: str) -> ErrorFactory:
        prefix = f"conversion webhook for {source}, Kind={self._crd.kind} "
        return lambda text: StatusError(500, "", prefix + text)

    async def convert(self, objects: list[Object], version: str, *, prune: bool = True) -> list[Object]:
        api_version = self._crd.api_version(version)
        indexes = [index for index, obj in enumerate(objects) if obj.get("apiVersion") != api_version]
        if not indexes:
            return objects
        to_convert = [objects[index] for index in indexes]
        source = str(to_convert[0].get("apiVersion"))
        make_error = self._error_factory(source)
        start = time.perf_counter()
        failure = "conversion_webhook_call_failure"
        succeeded = False
        try:
            converted_objects = await self._call_webhook(to_convert, api_version, make_error)
            failure = "conversion_webhook_invalid_converted_object_failure"
            pacer = offloading.Pacer()
            for index, original_obj, converted_obj in zip(
                indexes, to_convert, converted_objects, strict=True
            ):
                if pacer.is_pause_due:
                    await pacer.pause()
                objects[index] = _restore_object_meta(original_obj, converted_obj, api_version, make_error)
                if prune:
                    await offloading.run(self._compiled_schemas[version].prune, objects[index])
            succeeded = True
        finally:
            seconds = time.perf_counter() - start
            result = "success" if succeeded else "failure"
            _DURATION.labels("" if succeeded else failure, result).observe(seconds)
            _LEGACY_DURATION.labels(
                self._crd.name, source.rpartition("/")[2], version, str(succeeded).lower()
            ).observe(seconds)
        return objects

    async def _call_webhook(
        self, to_convert: list[Object], api_version: str, make_error: ErrorFactory
    ) -> list[Object]:
        uid = str(uuid.uuid4())
        review: Object = {
            "kind": "ConversionReview",
            "apiVersion": f"apiextensions.k8s.io/{self._review_version}",
            "request": {"uid": uid, "desiredAPIVersion": api_version, "objects": to_convert},
        }
        try:
            reply = await self._client_manager(self._client_config).post(review, TIMEOUT)
        except (CallFailed, StatusError, ValueError) as error:
            raise make_error(f"failed: {error}") from error
        expected_version = f"apiextensions.k8s.io/{self._review_version}"
        is_v1 = self._review_version == "v1"  # The type and UID of a v1beta1 response are not checked.
        if is_v1 and (reply.get("kind") != "ConversionReview" or reply.get("apiVersion") != expected_version):
            actual_gvk = f"{reply.get('apiVersion') or '/'}, Kind={reply.get('kind') or ''}"
            raise make_error(
                f"failed: expected webhook response of {expected_version}, Kind=ConversionReview, "
                f"got {actual_gvk}"
            )
        response = reply.get("response")
        if not isinstance(response, dict):
            raise make_error("failed: no response provided")
        if is_v1 and response.get("uid") != uid:
            raise make_error(f'failed: expected response.uid="{uid}", got "{response.get("uid") or ""}"')
        result = response.get("result")
        result = result if isinstance(result, dict) else {}
        if result.get("status") != "Success":
            unexplained = f"response.result.status was '{result.get('status') or ''}', not 'Success'"
            raise make_error(f"failed: {result.get('message') or unexplained}")
        converted_objects = response.get("convertedObjects")
        if not isinstance(converted_objects, list):
            converted_objects = []
        if len(converted_objects) != len(to_convert):
            raise make_error(f"returned {len(converted_objects)} objects, expected {len(to_convert)}")
        return converted_objects


def _restore_object_meta(
    original_obj: Object, converted_obj: object, api_version: str, make_error: ErrorFactory
) -> Object:
    """Validates a converted object and restores the metadata that a webhook must not change."""
    invalid = functools.partial(_invalid_object_error, original_obj=original_obj, make_error=make_error)
    if not isinstance(converted_obj, dict):
        raise invalid("object: it is not a JSON object")
    for field, name, expected in (
        ("apiVersion", "groupVersion", api_version),
        ("kind", "kind", original_obj.get("kind")),
    ):
        if converted_obj.get(field) != expected:
            raise invalid(
                f"object at index 0: invalid {name} "
                f"(expected {expected}, received {converted_obj.get(field) or ''})"
            )
    metadata, old_metadata = converted_obj.get("metadata"), original_obj.get("metadata") or {}
    if not isinstance(metadata, dict):
        raise invalid("metadata: missing metadata in converted object")
    for field in _IMMUTABLE_FIELDS:
        if (metadata.get(field) or "") != (old_metadata.get(field) or ""):
            raise invalid(
                f"object: must have the same {'UID' if field == 'uid' else field}: "
                f"{old_metadata.get(field) or ''} != {metadata.get(field) or ''}"
            )
    preserved_metadata = {
        key: value for key, value in old_metadata.items() if key not in _MUTABLE_METADATA_FIELDS
    }
    for field in _MUTABLE_METADATA_FIELDS:
        string_map = metadata.get(field)
        if string_map not in (None, old_metadata.get(field)) and (problem := _map_problem(field, string_map)):
            raise invalid(f"metadata: {problem}")
        if string_map:
            preserved_metadata[field] = string_map
    return {**converted_obj, "metadata": preserved_metadata}


def _invalid_object_error(text: str, original_obj: Object, make_error: ErrorFactory) -> StatusError:
    return make_error(f"returned invalid {text}")


def _map_problem(field: str, value: object) -> str:
    """Returns what is wrong with the labels or annotations that a webhook has set, or an empty string."""
    if not isinstance(value, dict):
        return f"invalid metadata.{field} of type {go_type_name(value)} in converted object"
    for key, text in value.items():
        if not isinstance(text, str):
            return (
                f"metadata.{field}[{key}] must be a string, but is {go_type_name(text)} in converted object"
            )
    field_errors: list[FieldError] = []
    if field == "labels":
        objectmeta.validate_labels(value, "metadata.labels", field_errors)
    else:
        objectmeta.validate_annotations(value, "metadata.annotation", field_errors)
    text = ", ".join(map(str, field_errors))
    return f"[{text}]" if len(field_errors) > 1 else text


def _parse_client_config(config: Object) -> client.ClientConfig:
    service = config.get("service")
    reference = None
    if isinstance(service, dict):
        reference = client.ServiceReference(
            namespace=service.get("namespace") or "",
            name=service.get("name") or "",
            path=service.get("path") or "",
            port=service.get("port") or 443,
        )
    # Many charts ship a line break as a placeholder, which means the system's CAs.
    bundle = base64.b64decode(config.get("caBundle") or "")
    return client.ClientConfig(
        url=config.get("url") or "", service=reference, ca_bundle=bundle if bundle.strip() else b""
    )
