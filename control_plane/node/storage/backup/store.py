"""The client of one volume-store."""

import base64
import contextlib
import http.client
import os
import time
from collections.abc import Callable
from typing import Any, Final

import msgspec

from control_plane.client import config as client_config
from control_plane.lib.volume_copies import messages, records, restic

_CONNECT_SECONDS: Final = 15.0
_CALL_SECONDS: Final = 300.0
_PRUNE_SECONDS: Final = 12 * 3600.0
_PROBE_SECONDS: Final = 5.0
_OUTAGE_SECONDS: Final = 20.0
"""How long volume-store may fail while pods are down for a volume. restic itself tries for much longer."""


class Configuration(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``servers`` are the addresses of volume-store, in the order in which they are tried."""

    servers: list[str]
    path: str
    restic: str = "restic"
    kubeconfig: str = "/etc/kubernetes/node-storage.conf"
    cache: str = "/var/cache/kubeforge-volume-backup"
    run_directory: str = "/run/kubeforge-volume-backup"
    cgroup_root: str = "/sys/fs/cgroup"


class Unavailable(messages.VolumeError):
    """This server cannot be reached, or cannot reach the API or the target. Another one might."""


class Store:
    """With a ``grant``, it reads another node's volume. Methods raise VolumeError.

    If it is ``urgent``, because pods are down, its calls and restic fail soon after the server does.
    """

    def __init__(self, config: Configuration, server: str, grant: str = "", *, urgent: bool = False) -> None:
        self._config, self._server, self._grant, self._is_urgent = config, server, grant, urgent
        try:
            self._credentials = client_config.load_kubeconfig(config.kubeconfig)
            self._context = self._credentials.ssl_context()
        except client_config.ConfigError as error:
            raise messages.VolumeError(str(error)) from error

    def jobs(self) -> list[messages.Job]:
        return msgspec.json.decode(self._request("GET", "/volumes"), type=list[messages.Job])

    def open(self, volume: str) -> messages.Repository:
        return msgspec.json.decode(self._request("POST", f"/{volume}/open"), type=messages.Repository)

    def commit(self, volume: str, report: messages.Report) -> records.Copy:
        return msgspec.json.decode(self._request("POST", f"/{volume}/commit", report), type=records.Copy)

    def report_failure(self, volume: str, reason: str) -> None:
        self._request("POST", f"/{volume}/fail", reason)

    def prune(self, volume: str) -> None:
        self._request("POST", f"/{volume}/prune", seconds=_PRUNE_SECONDS)

    def restic(self, volume: str, repository: messages.Repository) -> restic.Restic:
        connection = restic.Connection(
            url=f"https://{f'grant:{self._grant}@' if self._grant else ''}{self._server}/{volume}/",
            password=repository.password,
            ca=self._credentials.ca_pem(),
            identity=self._credentials.identity_pem(),
        )
        program = restic.Restic(self._config.restic, connection, os.path.join(self._config.cache, volume))
        if self._is_urgent:
            program.watchdog = self._watchdog(volume)
        return program

    def _watchdog(self, volume: str) -> Callable[[], None]:
        """Opening a repository needs the API and the target too."""
        last_response = time.monotonic()

        def probe() -> None:
            nonlocal last_response
            if time.monotonic() < last_response + _PROBE_SECONDS:
                return
            try:
                self._request("POST", f"/{volume}/open")
                last_response = time.monotonic()
            except messages.VolumeError:
                if time.monotonic() > last_response + _PROBE_SECONDS + _OUTAGE_SECONDS:
                    raise

        return probe

    def _request(self, method: str, path: str, body: Any = None, seconds: float = 0) -> bytes:
        seconds = seconds or (_OUTAGE_SECONDS if self._is_urgent else _CALL_SECONDS)
        credentials = base64.b64encode(f"grant:{self._grant}".encode()).decode()
        headers = {"Authorization": f"Basic {credentials}"} if self._grant else {}
        connection = http.client.HTTPSConnection(
            self._server, timeout=_CONNECT_SECONDS, context=self._context
        )
        try:
            with contextlib.closing(connection):
                connection.connect()
                connection.sock.settimeout(seconds)
                connection.request(method, path, None if body is None else msgspec.json.encode(body), headers)
                response = connection.getresponse()
                content = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable(f"volume-store at {self._server} is unavailable: {error}") from error
        if response.status != http.HTTPStatus.OK:
            is_temporary = response.status == http.HTTPStatus.SERVICE_UNAVAILABLE
            raise (Unavailable if is_temporary else messages.VolumeError)(response.reason)
        return content


def first_available(config: Configuration, *, urgent: bool = False) -> tuple[Store, list[messages.Job]]:
    """Returns the first server that responds, and this node's volumes.

    Raises: VolumeError.
    """
    problems = []
    for server in config.servers:
        store = Store(config, server, urgent=urgent)
        try:
            return store, store.jobs()
        except Unavailable as error:
            problems.append(str(error))
    raise Unavailable("; ".join(problems))
