"""Fetches static pods (a Pod or PodList) from a URL every ``httpCheckFrequency``.

As upstream, a failed or invalid response keeps the pods, and an empty one removes them. Request headers may
be secrets, so they are never logged or sent to another host.

Source: kubernetes pkg/kubelet/config/{http,common}.go.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import logging
import re
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import SplitResult, quote, unquote, urljoin, urlsplit

from control_plane.api import meta, v1
from control_plane.lib.clock import Clock
from control_plane.lib.http import client
from control_plane.lib.tls import trust as tls_trust
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.pods import static

log = logging.getLogger(__name__)

_SECONDS: Final = 10.0
_LIMIT: Final = 10 << 20
_REDIRECTED: Final = (301, 302, 303, 307, 308)
_REQUESTS: Final = 10
_LOGIN: Final = re.compile(r"//[^/]*@")
_TARGET: Final = "/?&=%:@!$'()*+,;~"

Headers = tuple[tuple[str, str], ...]


class Url:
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
        self._given = headers
        self._node_name = node_name
        self._check_seconds = check_seconds
        self._clock = clock
        self._tls = tls_trust.context()
        self._data: bytes | None = None
        self.has_synced = False

    async def run(self, on_pods: static.OnPods) -> None:
        where, told = _shown(self._url), ""
        while True:
            try:
                await self._read(on_pods)
            except (OSError, ValueError) as error:
                if str(error) != told:
                    told = str(error)
                    log.error("cannot use the static pods of %s: %s", where, told)
            else:
                if told:
                    log.info("the static pods of %s can be used again", where)
                told = ""
            await self._clock.sleep(self._check_seconds)

    async def _read(self, on_pods: static.OnPods) -> None:
        """Fetches the manifest and reports its pods if it has changed.

        Raises: OSError, ValueError.
        """
        try:
            async with asyncio.timeout(_SECONDS):
                data = await self._get()
        except TimeoutError as error:
            raise TimeoutError(f"no complete response within {_SECONDS:g} seconds") from error
        if data != self._data:
            # Megabytes of YAML take seconds.
            on_pods(await asyncio.to_thread(self._pods, data))
            self._data, self.has_synced = data, True

    def _pods(self, data: bytes) -> dict[str, v1.Pod]:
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
        found: dict[str, v1.Pod] = {}
        for item in items:
            pod = static.pod_of(item, self._url, self._node_name, self.kind)
            if found.setdefault(pod_util.full_name(pod), pod) is not pod:
                log.error("%s is defined more than once; only the first is used", pod_util.full_name(pod))
        return {meta.uid_of(pod): pod for pod in found.values()}

    async def _get(self) -> bytes:
        """Downloads the manifest, following redirects.

        Raises: OSError, ValueError.
        """
        first = url = urlsplit(self._url)
        headers = _headers(first, self._given)
        for _ in range(_REQUESTS):
            if url.scheme not in ("http", "https") or not url.hostname:
                raise ValueError(f"{_shown(url.geturl())!r} is not an http or https URL")
            tls = self._tls if url.scheme == "https" else None
            target = quote((url.path or "/") + (f"?{url.query}" if url.query else ""), safe=_TARGET)
            trusted = url.hostname == first.hostname and url.scheme in (first.scheme, "https")
            pool = client.Pool(url.hostname, url.port or (443 if tls else 80), tls)
            with contextlib.closing(pool):
                async with pool.exchange("GET", target, headers if trusted else ()) as answer:
                    location = answer.headers.get("Location", "")
                    if answer.status not in _REDIRECTED or not location:
                        return await _body(answer)
                    url = urlsplit(urljoin(url.geturl(), location))
        raise ValueError(f"stopped after {_REQUESTS} redirects")


def _headers(url: SplitResult, given: Mapping[str, Sequence[str]]) -> Headers:
    """Builds the request headers as UTF-8 bytes in Latin-1 strings, which the client sends unchanged."""
    found = [(name, value) for name, values in given.items() for value in values]
    if url.username is not None and not any(name.lower() == "authorization" for name, _ in found):
        login = f"{unquote(url.username)}:{unquote(url.password or '')}"
        found.append(("Authorization", f"Basic {base64.b64encode(login.encode()).decode()}"))
    return tuple((name.encode().decode("latin-1"), value.encode().decode("latin-1")) for name, value in found)


def _shown(url: str) -> str:
    """Returns the URL without credentials and query, which may be secrets."""
    return _LOGIN.sub("//", url.partition("?")[0])


async def _body(answer: client.Connection) -> bytes:
    """Reads a successful response's body up to the size limit.

    Raises: OSError, ValueError.
    """
    if answer.status != 200:
        raise ValueError(f"the response has status {answer.status}")
    found = bytearray()
    async for chunk in answer.chunks():
        found += chunk
        if len(found) >= _LIMIT:
            raise ValueError(f"the response has {_LIMIT} bytes or more")
    return bytes(found)
