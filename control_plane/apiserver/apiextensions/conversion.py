"""Converts custom resources between versions.

The ``None`` strategy only changes the apiVersion. ``Webhook`` converts a batch in one call, and immutable
metadata such as the name and UID is checked afterwards.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/conversion (nop_converter.go, webhook_converter.go,
metrics.go).
"""

from __future__ import annotations

import base64
import time
import uuid
from collections.abc import Callable, Mapping
from typing import Protocol

from prometheus_client import Histogram

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.apiextensions.compiled import Compiled
from control_plane.apiserver.apiextensions.crd_info import CrdInfo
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
_CHANGEABLE = ("labels", "annotations")

_DURATION = Histogram(
    "apiserver_crd_conversion_webhook_duration_seconds",
    "Conversion webhook request latency",
    ("failure_type", "result"),
    buckets=_BUCKETS,
)
_LEGACY = Histogram(
    "apiserver_crd_webhook_conversion_duration_seconds",
    "CRD webhook conversion duration in seconds",
    ("crd_name", "from_version", "to_version", "succeeded"),
    buckets=_BUCKETS,
)


#: Builds the error for a failed call from a message.
Fail = Callable[[str], StatusError]


class Converter(Protocol):
    """A CRD's conversion strategy."""

    async def convert(self, objects: list[Object], version: str) -> list[Object]:
        """Converts the objects to ``version``, possibly in place. Those already in it are unchanged.

        Raises: StatusError.
        """


def version_of(obj: Object) -> str:
    return str(obj.get("apiVersion") or "").rpartition("/")[2]


def rename(obj: Object, api_version: str, compiled: Compiled) -> None:
    """Converts an object without a webhook, by setting its apiVersion and pruning it."""
    obj["apiVersion"] = api_version
    compiled.prune(obj)


class NoneConverter:
    """Implements the ``None`` conversion strategy."""

    def __init__(self, definition: CrdInfo, compiled: Mapping[str, Compiled]) -> None:
        self._definition = definition
        self._compiled = compiled

    async def convert(self, objects: list[Object], version: str) -> list[Object]:
        api_version = self._definition.api_version(version)
        pacer = offloading.Pacer()
        for obj in objects:
            if pacer.due:
                await pacer.pause()
            if obj.get("apiVersion") != api_version:
                await offloading.run(rename, obj, api_version, self._compiled[version])
        return objects


class WebhookConverter:
    """Converts objects by sending a ConversionReview to the CRD's webhook."""

    def __init__(
        self,
        definition: CrdInfo,
        compiled: Mapping[str, Compiled],
        clients: Callable[[client.ClientConfig], client.WebhookClient],
    ) -> None:
        self._definition = definition
        self._compiled = compiled
        webhook = definition.conversion.get("webhook") or {}
        versions = webhook.get("conversionReviewVersions") or ()
        self._review = next((known for known in versions if known in _REVIEW_VERSIONS), "v1")
        self._config = _config(webhook.get("clientConfig") or {})
        self._clients = clients

    def _failure(self, source: str) -> Fail:
        lead = f"conversion webhook for {source}, Kind={self._definition.kind} failed: "
        return lambda text: StatusError(500, "", lead + text)

    async def convert(self, objects: list[Object], version: str) -> list[Object]:
        api_version = self._definition.api_version(version)
        places = [index for index, obj in enumerate(objects) if obj.get("apiVersion") != api_version]
        if not places:
            return objects
        sent = [objects[index] for index in places]
        source = str(sent[0].get("apiVersion"))
        fail = self._failure(source)
        start = time.perf_counter()
        failure = "conversion_webhook_call_failure"
        succeeded = False
        try:
            answered = await self._call(sent, api_version, fail)
            failure = "conversion_webhook_invalid_converted_object_failure"
            pacer = offloading.Pacer()
            for index, before, after in zip(places, sent, answered, strict=True):
                if pacer.due:
                    await pacer.pause()
                objects[index] = _restored(before, after, api_version, fail)
                await offloading.run(self._compiled[version].prune, objects[index])
            succeeded = True
        finally:
            seconds = time.perf_counter() - start
            result = "success" if succeeded else "failure"
            _DURATION.labels("" if succeeded else failure, result).observe(seconds)
            _LEGACY.labels(
                self._definition.name, source.rpartition("/")[2], version, str(succeeded).lower()
            ).observe(seconds)
        return objects

    async def _call(self, sent: list[Object], api_version: str, fail: Fail) -> list[Object]:
        uid = str(uuid.uuid4())
        review: Object = {
            "kind": "ConversionReview",
            "apiVersion": f"apiextensions.k8s.io/{self._review}",
            "request": {"uid": uid, "desiredAPIVersion": api_version, "objects": sent},
        }
        try:
            answer = await self._clients(self._config).post(review, TIMEOUT)
        except (CallFailed, StatusError, ValueError) as error:
            raise fail(str(error)) from error
        wanted = f"apiextensions.k8s.io/{self._review}"
        if answer.get("kind") != "ConversionReview" or answer.get("apiVersion") != wanted:
            stated = f"{answer.get('apiVersion')}, Kind={answer.get('kind')}"
            raise fail(f"expected webhook response of {wanted}, Kind=ConversionReview, got {stated}")
        response = answer.get("response")
        if not isinstance(response, dict):
            raise fail("no response provided")
        if self._review == "v1" and response.get("uid") != uid:
            raise fail(f'expected response.uid="{uid}", got "{response.get("uid") or ""}"')
        result = response.get("result")
        status = result.get("status") if isinstance(result, dict) else ""
        if status != "Success":
            message = (result.get("message") if isinstance(result, dict) else "") or ""
            if status == "Failure":
                raise fail(message)
            raise fail(f"response.result.status was '{status or ''}', not 'Success'")
        converted = response.get("convertedObjects")
        if not isinstance(converted, list):
            converted = []
        if len(converted) != len(sent):
            raise fail(f"webhook returned {len(converted)} objects, expected {len(sent)}")
        return converted


def _restored(before: Object, after: object, api_version: str, fail: Fail) -> Object:
    """Validates a converted object and restores the metadata that a webhook must not change."""
    if not isinstance(after, dict):
        raise fail("the converted object is not a JSON object")
    if after.get("apiVersion") != api_version:
        raise _invalid(f"expected {api_version}, got {after.get('apiVersion')}", before, fail)
    if after.get("kind") != before.get("kind"):
        raise _invalid(f"kind changed to {after.get('kind')}", before, fail)
    metadata, old = after.get("metadata"), before.get("metadata") or {}
    if not isinstance(metadata, dict):
        raise _invalid("metadata is missing", before, fail)
    for field in _IMMUTABLE_FIELDS:
        if (metadata.get(field) or "") != (old.get(field) or ""):
            raise _invalid(
                f"must have the same {'UID' if field == 'uid' else field}: "
                f"{metadata.get(field) or ''} != {old.get(field) or ''}",
                before,
                fail,
            )
    kept = {key: value for key, value in old.items() if key not in _CHANGEABLE}
    for field in _CHANGEABLE:
        texts = metadata.get(field)
        if texts is None:
            continue
        if not isinstance(texts, dict) or not all(isinstance(text, str) for text in texts.values()):
            raise _invalid(f"{field} must be a map of strings", before, fail)
        if texts:
            kept[field] = texts
    return {**after, "metadata": kept}


def _invalid(text: str, before: Object, fail: Fail) -> StatusError:
    metadata = before.get("metadata") or {}
    name = "/".join(part for part in (metadata.get("namespace"), metadata.get("name")) if part)
    return fail(f"invalid converted object for {name}: {text}")


def _config(found: Object) -> client.ClientConfig:
    service = found.get("service")
    reference = None
    if isinstance(service, dict):
        reference = client.ServiceReference(
            namespace=service.get("namespace") or "",
            name=service.get("name") or "",
            path=service.get("path") or "",
            port=service.get("port") or 443,
        )
    bundle = found.get("caBundle") or ""
    return client.ClientConfig(
        url=found.get("url") or "", service=reference, ca_bundle=base64.b64decode(bundle)
    )
