"""Runs Compute API calls in threads and converts their errors to CloudError.

The discovery document is bundled with Google's library, so it is not fetched. The HTTP client is not
thread-safe, so each thread has its own.
"""

import asyncio
import os
import threading
import urllib.error
import urllib.request
from typing import Any

import google.auth
import google.auth.exceptions
import google_auth_httplib2
import googleapiclient.discovery
import googleapiclient.errors
import httplib2
import msgspec

from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.gcp.config import Config

_SCOPE = "https://www.googleapis.com/auth/compute"
_RATE_LIMIT_CODES = frozenset((403, 429))
_RATE_LIMIT_REASONS = ("rateLimitExceeded", "userRateLimitExceeded", "RATE_LIMIT_EXCEEDED", "quotaExceeded")
_RETRY_SECONDS = 15.0
#: A wait call answers within two minutes.
_TIMEOUT = 150
_OPERATION_SECONDS = 600.0


class ApiError(CloudError):
    """A Google Cloud error response, with its HTTP status ``code``."""

    def __init__(self, message: str, code: int, *, retry_after: float = 0.0) -> None:
        super().__init__(message, retry_after=retry_after)
        self.code = code


class Api:
    """A Compute API client.

    Build requests with ``compute``, then pass them to ``call``, ``get_or_none`` or ``call_and_wait``.
    """

    def __init__(self, config: Config) -> None:
        """Creates the client. Raises: CloudError if the project, zone or credentials are missing."""
        try:
            self._credentials, project = google.auth.default(scopes=[_SCOPE])
        except google.auth.exceptions.GoogleAuthError as error:
            raise CloudError(_one_line_message(error)) from error
        self.config = config = _with_instance_defaults(config, project or "")
        self.project = config.project
        self.network_project = config.network_project or config.project
        self.region = config.region
        self._thread_local = threading.local()
        self._connections: list[Any] = []
        options = {"api_endpoint": config.endpoint} if config.endpoint else None
        self.compute: Any = googleapiclient.discovery.build(
            "compute",
            "v1",
            http=httplib2.Http(timeout=_TIMEOUT),
            client_options=options,
            static_discovery=True,
            cache_discovery=False,
        )

    def close(self) -> None:
        self.compute.close()
        for connection in self._connections:
            connection.close()

    def _thread_http_client(self) -> Any:
        if not hasattr(self._thread_local, "http"):
            self._thread_local.http = google_auth_httplib2.AuthorizedHttp(
                self._credentials, http=httplib2.Http(timeout=_TIMEOUT)
            )
            self._connections.append(self._thread_local.http)
        return self._thread_local.http

    def _execute(self, request: Any) -> Any:
        return request.execute(http=self._thread_http_client(), num_retries=2)

    async def call(self, request: Any) -> Any:
        """Executes a request in a thread.

        Raises: ApiError, CloudError.
        """
        try:
            return await asyncio.to_thread(self._execute, request)
        except googleapiclient.errors.HttpError as error:
            text = _one_line_message(error.reason or error)
            is_rate_limited = error.status_code in _RATE_LIMIT_CODES and any(
                reason in str(error.error_details) for reason in _RATE_LIMIT_REASONS
            )
            raise ApiError(
                f"googleapi: Error {error.status_code}: {text}",
                int(error.status_code),
                retry_after=_RETRY_SECONDS if is_rate_limited or error.status_code == 429 else 0.0,
            ) from error
        except (
            googleapiclient.errors.Error,
            google.auth.exceptions.GoogleAuthError,
            httplib2.HttpLib2Error,
            OSError,
        ) as error:
            raise CloudError(f"the request to Google Cloud failed: {_one_line_message(error)}") from error

    async def get_or_none(self, request: Any) -> Any | None:
        """Returns a resource, or None if it does not exist.

        Raises: CloudError.
        """
        try:
            return await self.call(request)
        except ApiError as error:
            if error.code != 404:
                raise
            return None

    async def list_all_pages(self, collection: Any, **parameters: Any) -> list[Any]:
        """The items of all pages. Raises CloudError."""
        items: list[Any] = []
        request = collection.list(**parameters)
        while request is not None:
            response = await self.call(request)
            items += response.get("items") or ()
            request = collection.list_next(request, response)
        return items

    async def aggregated_list(self, collection: Any, key: str, **parameters: Any) -> list[Any]:
        """The items of all pages and all the project's zones. Raises CloudError."""
        items: list[Any] = []
        request = collection.aggregatedList(project=self.project, **parameters)
        while request is not None:
            response = await self.call(request)
            for scope in (response.get("items") or {}).values():
                items += scope.get(key) or ()
            request = collection.aggregatedList_next(request, response)
        return items

    async def call_and_wait(self, request: Any, project: str = "") -> None:
        """Executes a request and waits for its operation to finish.

        Raises: ApiError, CloudError.
        """
        operation = await self.call(request)
        try:
            async with asyncio.timeout(_OPERATION_SECONDS):
                while operation.get("status") != "DONE":
                    operation = await self.call(
                        self._operation_wait_request(operation, project or self.project)
                    )
        except TimeoutError as error:
            raise CloudError(f"operation {operation['name']} timed out") from error
        problems = (operation.get("error") or {}).get("errors") or ()
        if problems:
            text = "; ".join(
                _one_line_message(problem.get("message") or problem.get("code")) for problem in problems
            )
            raise ApiError(text, int(operation.get("httpErrorStatusCode") or 0))

    def _operation_wait_request(self, operation: Any, project: str) -> Any:
        params = {"project": project, "operation": operation["name"]}
        if operation.get("zone"):
            return self.compute.zoneOperations().wait(**params, zone=name_from_url(operation["zone"]))
        if operation.get("region"):
            return self.compute.regionOperations().wait(**params, region=name_from_url(operation["region"]))
        return self.compute.globalOperations().wait(**params)

    async def remove(self, request: Any, project: str = "") -> None:
        """Deletes a resource if it exists.

        Raises: CloudError.
        """
        try:
            await self.call_and_wait(request, project)
        except ApiError as error:
            if error.code != 404:
                raise


def name_from_url(url: str) -> str:
    """The name at the end of a resource's URL."""
    return url.rpartition("/")[2]


def _one_line_message(error: object) -> str:
    if isinstance(error, google.auth.exceptions.GoogleAuthError):
        # The arguments after the first hold the underlying exception.
        error = ": ".join(str(arg) for arg in error.args)
    return " ".join(str(error).split())


def _with_instance_defaults(config: Config, project: str) -> Config:
    """Defaults the project and zone to those of this instance.

    Raises: CloudError.
    """
    changes = {}
    if not config.project:
        changes["project"] = project or _read_instance_metadata("project/project-id", "project-id")
    if not config.zone:
        changes["zone"] = name_from_url(_read_instance_metadata("instance/zone", "local-zone"))
    return msgspec.structs.replace(config, **changes)


def _read_instance_metadata(path: str, setting: str) -> str:
    host = os.environ.get("GCE_METADATA_HOST", "metadata.google.internal")
    request = urllib.request.Request(
        f"http://{host}/computeMetadata/v1/{path}", headers={"Metadata-Flavor": "Google"}
    )
    try:
        with urllib.request.urlopen(request, timeout=5) as response:
            return str(response.read().decode().strip())
    except (OSError, ValueError) as error:
        raise CloudError(
            f"set {setting} in the cloud configuration, because the metadata server does not "
            f"provide it: {_one_line_message(error)}"
        ) from error
