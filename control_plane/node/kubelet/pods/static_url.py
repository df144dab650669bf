"""Fetches static pods (a Pod or PodList) from a URL every ``httpCheckFrequency``.

As upstream, a failed or invalid response keeps the pods, and an empty one removes them. Request headers may
be secrets, so they are never logged or sent to another host.

Source: kubernetes pkg/kubelet/config/{http,common}.go.
"""

import asyncio
import base64
import logging
import re
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import SplitResult, unquote, urljoin, urlsplit

from control_plane.api import meta, v1
from control_plane.lib.clock import Clock
from control_plane.lib.tls import trust as tls_trust
from control_plane.node.kubelet import http_get, pod_util
from control_plane.node.kubelet.pods import static

log = logging.getLogger(__name__)

_SECONDS: Final = 10.0
_LIMIT: Final = 10 << 20
_MAX_REQUESTS: Final = 10
_URL_CREDENTIALS: Final = re.compile(r"//[^/]*@")

type Headers = tuple[tuple[str, str], ...]


class UrlSource:
    """The static pod source for ``staticPodURL``."""

    kind = "http"

    def __init__(
        self,
        url: str,
        headers: Mapping[str, Sequence[str]],
        node_name: str,
        check_seconds: float,
        clock: Clock,
    ) -> None:
        self._url = url
        self._configured_headers = headers
        self._node_name = node_name
        self._check_seconds = check_seconds
        self._clock = clock
        self._tls_context = tls_trust.client_context()
        self._last_manifest: bytes | None = None
        self.has_synced = False

    async def run(self, on_pods: static.OnPods) -> None:
        display_url, last_error = _redact_url(self._url), ""
        while True:
            try:
                await self._poll_manifest(on_pods)
            except (OSError, ValueError) as error:
                if str(error) != last_error:
                    last_error = str(error)
                    log.error("cannot use the static pods of %s: %s", display_url, last_error)
            else:
                if last_error:
                    log.info("the static pods of %s can be used again", display_url)
                last_error = ""
            await self._clock.sleep(self._check_seconds)

    async def _poll_manifest(self, on_pods: static.OnPods) -> None:
        """Fetches the manifest and reports its pods if it has changed.

        Raises: OSError, ValueError.
        """
        try:
            async with asyncio.timeout(_SECONDS):
                data = await self._download_manifest()
        except TimeoutError as error:
            raise TimeoutError(f"no complete response within {_SECONDS:g} seconds") from error
        if data != self._last_manifest:
            # Megabytes of YAML take seconds.
            on_pods(await asyncio.to_thread(self._parse_pods, data))
            self._last_manifest, self.has_synced = data, True

    def _parse_pods(self, data: bytes) -> dict[str, v1.Pod]:
        """Parses a response.

        Raises: ManifestError if any pod is invalid.
        """
        document = static.load(data) if data else {"kind": "PodList"}
        items = [document]
        if isinstance(document, dict) and document.get("kind") == "PodList":
            items = document.get("items") or []
            if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
                raise static.ManifestError("the items of the PodList are not pods")
            items = [{**item, "apiVersion": "v1", "kind": "Pod"} for item in items]
        pods: dict[str, v1.Pod] = {}
        for item in items:
            pod = static.build_static_pod(item, self._url, self._node_name, self.kind)
            if pods.setdefault(pod_util.pod_full_name(pod), pod) is not pod:
                log.error("%s is defined more than once; only the first is used", pod_util.pod_full_name(pod))
        return {meta.uid_of(pod): pod for pod in pods.values()}

    async def _download_manifest(self) -> bytes:
        """Downloads the manifest, following redirects.

        Raises: OSError, ValueError.
        """
        first_url = url = urlsplit(self._url)
        headers = _build_headers(first_url, self._configured_headers)
        for _ in range(_MAX_REQUESTS):
            if url.scheme not in ("http", "https") or not url.hostname:
                raise ValueError(f"{_redact_url(url.geturl())!r} is not an http or https URL")
            is_same_host = url.hostname == first_url.hostname and url.scheme in (first_url.scheme, "https")
            async with http_get.get(
                url.geturl(), headers if is_same_host else (), self._tls_context
            ) as response:
                if not response.redirect_location:
                    return await _read_body(response)
                url = urlsplit(urljoin(url.geturl(), response.redirect_location))
        raise ValueError(f"stopped after {_MAX_REQUESTS} redirects")


def _build_headers(url: SplitResult, configured_headers: Mapping[str, Sequence[str]]) -> Headers:
    """Returns the configured headers, and the URL's credentials unless they have others."""
    pairs = [(name, value) for name, values in configured_headers.items() for value in values]
    if url.username is not None and not any(name.lower() == "authorization" for name, _ in pairs):
        userinfo = f"{unquote(url.username)}:{unquote(url.password or '')}"
        pairs.append(("Authorization", f"Basic {base64.b64encode(userinfo.encode()).decode()}"))
    return tuple(pairs)


def _redact_url(url: str) -> str:
    """Returns the URL without credentials and query, which may be secrets."""
    return _URL_CREDENTIALS.sub("//", url.partition("?")[0])


async def _read_body(response: http_get.Response) -> bytes:
    """Reads a successful response's body up to the size limit.

    Raises: OSError, ValueError.
    """
    if response.status != 200:
        raise ValueError(f"the response has status {response.status}")
    content = await response.read_body(_LIMIT)
    if len(content) >= _LIMIT:
        raise ValueError(f"the response has {_LIMIT} bytes or more")
    return content
