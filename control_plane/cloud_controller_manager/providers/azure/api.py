"""Runs Azure Resource Manager calls in threads and converts their errors to CloudError.

It uses Microsoft's core client library with plain JSON. azure-mgmt-compute and azure-mgmt-network would take
250 MiB of memory on every control-plane machine, so only the tests use their models to check requests.
"""

import asyncio
import logging
from typing import Any

from azure.core.exceptions import AzureError, HttpResponseError
from azure.core.pipeline.policies import HeadersPolicy, RequestIdPolicy, RetryPolicy, UserAgentPolicy
from azure.core.polling import LROPoller
from azure.core.rest import HttpRequest
from azure.identity import ClientSecretCredential, ManagedIdentityCredential
from azure.mgmt.core import ARMPipelineClient
from azure.mgmt.core.policies import ARMChallengeAuthenticationPolicy
from azure.mgmt.core.polling.arm_polling import ARMPolling

from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.azure.config import Config

#: These API versions are old enough to be available in all Azure clouds.
NETWORK_API_VERSION = "2024-05-01"
COMPUTE_API_VERSION = "2024-07-01"
#: Scale set network interfaces are available only in this API version.
SCALE_SET_NETWORK_API_VERSION = "2018-10-01"
# These libraries log two lines per request. Callers report errors themselves.
for _library in ("azure", "msal"):
    logging.getLogger(_library).setLevel(logging.CRITICAL)
_TIMEOUT = 30
_POLL_SECONDS = 2.0
_RETRY_SECONDS = 15.0


class ApiError(CloudError):
    """An Azure error response, with its HTTP ``status`` and Azure error ``code``."""

    def __init__(self, message: str, status: int, code: str, *, retry_after: float = 0.0) -> None:
        super().__init__(message, retry_after=retry_after)
        self.status = status
        self.code = code


class Api:
    """Reads and writes resources by their ID, ``/subscriptions/...``."""

    def __init__(self, config: Config) -> None:
        self.config = config
        endpoints = config.endpoints
        if config.useManagedIdentityExtension:
            identity_id = config.userAssignedIdentityID
            self._credential: Any = (
                ManagedIdentityCredential(identity_config={"resource_id": identity_id})
                if identity_id.startswith("/")
                else ManagedIdentityCredential(client_id=identity_id or None)
            )
        else:
            self._credential = ClientSecretCredential(
                config.tenantId,
                config.aadClientId,
                config.aadClientSecret,
                authority=endpoints.authority,
            )
        self._client: Any = ARMPipelineClient(
            (config.resourceManagerEndpoint or endpoints.manager).rstrip("/"),
            policies=[
                RequestIdPolicy(),
                HeadersPolicy(),
                UserAgentPolicy("kubeforge-cloud-controller-manager"),
                RetryPolicy(retry_total=3, retry_backoff_max=10),
                ARMChallengeAuthenticationPolicy(self._credential, f"{endpoints.manager}/.default"),
            ],
            connection_timeout=_TIMEOUT,
            read_timeout=_TIMEOUT,
        )

    def close(self) -> None:
        self._client.close()
        self._credential.close()

    # -- calls

    def _send_request(self, method: str, url: str, version: str, body: Any, headers: dict[str, str]) -> Any:
        parameters = {"api-version": version} if version else {}
        request = HttpRequest(method, url, params=parameters, json=body, headers=headers)
        request.url = self._client.format_url(request.url)
        result = self._client.send_request(request, _return_pipeline_response=True)
        response = result.http_response
        if response.status_code >= 400:
            raise HttpResponseError(response=response)
        if method in ("PUT", "DELETE"):
            polling_method = ARMPolling(timeout=_POLL_SECONDS)
            poller = LROPoller(
                self._client, result, lambda last_response: last_response.http_response, polling_method
            )
            response = poller.result()  # None if the operation has no result.
        return response.json() if response is not None and response.text() else None

    async def _call(
        self,
        method: str,
        url: str,
        version: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
    ) -> Any:
        """Sends a request in a thread and waits for the operation to finish.

        Raises: ApiError, CloudError.
        """
        try:
            return await asyncio.to_thread(self._send_request, method, url, version, body, headers or {})
        except HttpResponseError as error:
            if error.status_code is None:  # No access token could be obtained.
                raise CloudError(f"the request to Azure failed: {_single_line(error.message)}") from error
            details = error.error
            code = str(getattr(details, "code", "") or "")
            text = _single_line(getattr(details, "message", "") or error.message)
            status = int(error.status_code)
            summary = (
                f"Azure returned {status} {code}" if status >= 400 else f"the operation failed with {code}"
            )
            raise ApiError(
                f"{summary}: {text}",
                status,
                code,
                retry_after=_RETRY_SECONDS if status == 429 else 0.0,
            ) from error
        except (AzureError, OSError) as error:
            raise CloudError(f"the request to Azure failed: {_single_line(error)}") from error

    async def get(self, identity: str, version: str = NETWORK_API_VERSION, *, expand: str = "") -> Any | None:
        """Returns a resource, or None if it does not exist.

        Raises: CloudError.
        """
        try:
            return await self._call("GET", identity + (f"?$expand={expand}" if expand else ""), version)
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    async def put(self, identity: str, body: Any, *, etag: str = "") -> Any:
        """Creates or replaces a resource and returns it. ``etag`` makes the write conditional.

        Raises: CloudError.
        """
        return await self._call(
            "PUT", identity, NETWORK_API_VERSION, body, {"If-Match": etag} if etag else None
        )

    async def delete(self, identity: str) -> None:
        """Deletes a resource if it exists.

        Raises: CloudError.
        """
        try:
            await self._call("DELETE", identity, NETWORK_API_VERSION)
        except ApiError as error:
            if error.status != 404:
                raise

    async def list_all(self, identity: str, version: str, *, expand: str = "") -> list[Any]:
        """Returns the items from all pages of a list.

        Raises: CloudError.
        """
        url = identity + (f"?$expand={expand}" if expand else "")
        items: list[Any] = []
        while url:
            response = await self._call("GET", url, version)
            items += response.get("value") or ()
            url, version = response.get("nextLink") or "", ""
        return items


def resource_name(identity: str) -> str:
    return identity.rpartition("/")[2]


def _single_line(error: object) -> str:
    return " ".join(str(error).split())
