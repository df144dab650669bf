"""A client for the resource, custom and external metrics APIs. Values are in milli-units.

Source: k8s.io/kubernetes/pkg/controller/podautoscaler/metrics/client.go; k8s.io/metrics/pkg/client.
"""

import contextlib
from collections.abc import Iterator
from datetime import UTC, datetime

import msgspec

from control_plane.api import quantity, url_paths
from control_plane.api.errors import StatusError
from control_plane.api.meta import parse_time
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import Client, Unavailable
from control_plane.controller_manager.autoscaling import references
from control_plane.controller_manager.autoscaling.replicas import NoProposal, Sample
from control_plane.lib.duration import parse_duration

_RESOURCE = "/apis/metrics.k8s.io/v1beta1"
_CUSTOM_GROUP = "custom.metrics.k8s.io"
#: What the HPA reads is the same in both.
_CUSTOM_VERSIONS = ("v1beta2", "v1beta1")
_EXTERNAL = "/apis/external.metrics.k8s.io/v1beta1"
#: The window in seconds for a custom metric that specifies none.
_WINDOW = 60.0
_NO_TIME = datetime.min.replace(tzinfo=UTC)
_MAX_VALUE = 2**63 - 1


type _Amount = str | int | float


class _Name(msgspec.Struct, frozen=True):
    name: str = ""


class _Container(msgspec.Struct, frozen=True):
    name: str = ""
    usage: dict[str, _Amount] | None = None


class _Pod(msgspec.Struct, frozen=True):
    metadata: _Name
    timestamp: str | None = None
    window: str | None = None
    containers: list[_Container] | None = None


class _Value(msgspec.Struct, frozen=True, rename="camel"):
    value: _Amount
    timestamp: str | None = None
    described_object: _Name = _Name()
    window_seconds: float | None = None


class _MetricList[T](msgspec.Struct, frozen=True):
    items: list[T] | None = None


def _time_of(text: str | None) -> datetime:
    return parse_time(text) if text else _NO_TIME


def _path(prefix: str, namespace: str, *names: str) -> str:
    segments = "/".join(url_paths.segment(name, "resource name") for name in names)
    return f"{prefix}/namespaces/{url_paths.segment(namespace, 'namespace')}/{segments}"


@contextlib.contextmanager
def _translate_metrics_errors(api: str) -> Iterator[None]:
    """Treats a failed or malformed response as a missing metric, so that other metrics still apply.

    Raises: NoProposal.
    """
    try:
        yield
    except (StatusError, Unavailable, TimeoutError, msgspec.DecodeError, ValueError) as error:
        raise NoProposal(f"unable to fetch metrics from {api} metrics API: {error}") from error


class MetricsClient:
    """Fetches the metrics for HPAs. Each method raises NoProposal if its metric is unavailable."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def _fetch_all[T](self, path: str, item_type: type[T], **selectors: str) -> list[T]:
        data = await self._client.raw(
            "GET", path, params={key: text for key, text in selectors.items() if text}
        )
        response: _MetricList[T] = msgspec.json.decode(data, type=_MetricList[item_type])  # type: ignore[valid-type]
        return response.items or []

    async def _fetch_items[T](self, api: str, path: str, item_type: type[T], **selectors: str) -> list[T]:
        items = await self._fetch_all(path, item_type, **selectors)
        if not items:
            raise NoProposal(f"no metrics returned from {api} metrics API")
        return items

    async def _custom_api_path(self) -> str:
        """Finds the version that the adapter has registered, which may change while this process runs."""
        offered = await references.served_versions(self._client, _CUSTOM_GROUP)
        if not offered:
            raise ValueError(f"no custom metrics API ({_CUSTOM_GROUP}) registered")
        version = next((name for name in offered if name in _CUSTOM_VERSIONS), _CUSTOM_VERSIONS[0])
        return url_paths.group_version(_CUSTOM_GROUP, version)

    async def get_resource_metric(
        self, resource: str, namespace: str, selector: str, container: str = ""
    ) -> dict[str, Sample]:
        """Returns usage by pod, optionally for one container. Pods without the resource are omitted."""
        path = _path(_RESOURCE, namespace, "pods")
        samples: dict[str, Sample] = {}
        try:
            with _translate_metrics_errors("resource"):
                for item in await self._fetch_items("resource", path, _Pod, labelSelector=selector):
                    usages = [
                        entry.usage or {} for entry in item.containers or () if container in ("", entry.name)
                    ]
                    if usages and all(resource in usage for usage in usages):
                        value = sum(quantity.milli_value(usage[resource]) for usage in usages)
                        sample = Sample(value, _time_of(item.timestamp), parse_duration(item.window or "0"))
                        samples[item.metadata.name] = sample
        except NoProposal as error:
            raise NoProposal(f"unable to get metrics for resource {resource}: {error}") from error
        return samples

    async def get_pods_metric(
        self, metric: str, namespace: str, selector: str, metric_selector: str
    ) -> dict[str, Sample]:
        with _translate_metrics_errors("custom"):
            path = _path(await self._custom_api_path(), namespace, "pods", "*", metric)
            items = await self._fetch_items(
                "custom", path, _Value, labelSelector=selector, metricLabelSelector=metric_selector
            )
            return {
                item.described_object.name: Sample(
                    quantity.milli_value(item.value),
                    _time_of(item.timestamp),
                    item.window_seconds or _WINDOW,
                )
                for item in items
            }

    async def get_object_metric(
        self, metric: str, namespace: str, kind: GroupVersionResource, name: str, metric_selector: str
    ) -> int:
        """Returns a custom metric of one object. For a Namespace, it always uses the HPA's own."""
        resource = f"{kind.resource}.{kind.group}" if kind.group else kind.resource
        names = ("metrics",) if resource == "namespaces" else (resource, name)
        with _translate_metrics_errors("custom"):
            path = _path(await self._custom_api_path(), namespace, *names, metric)
            items = await self._fetch_all(path, _Value, metricLabelSelector=metric_selector)
            if len(items) != 1:
                problem = f"returned {len(items)} results when we asked for exactly one"
                raise ValueError(f"the custom metrics API server {problem}")
            return quantity.milli_value(items[0].value)

    async def get_external_metric(self, metric: str, namespace: str, metric_selector: str) -> int:
        """The sum of all series that match. Adapters expect the name in lower case, as upstream sends it."""
        with _translate_metrics_errors("external"):
            path = _path(_EXTERNAL, namespace, metric.lower())
            items = await self._fetch_items("external", path, _Value, labelSelector=metric_selector)
            return min(sum(quantity.milli_value(item.value) for item in items), _MAX_VALUE)
