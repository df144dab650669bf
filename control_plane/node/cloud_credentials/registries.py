"""Exchanges a machine's cloud identity for short-lived credentials of a registry.

The environment variables that move the metadata services are those of the clouds' own libraries.

Sources: ECR's GetAuthorizationToken; Artifact Registry's access tokens; github.com/Azure/acr
docs/AAD-OAuth.md.
"""

import base64
import http.client
import json
import os
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

lazy import boto3
lazy import botocore.config
lazy import botocore.exceptions

from control_plane.lib.tls import trust

_METADATA_ADDRESS = "169.254.169.254"
_TIMEOUT = 10
#: Azure's registries expect this user name with a refresh token, which is valid for three hours.
_ACR_USER, _ACR_TOKEN_SECONDS = "00000000-0000-0000-0000-000000000000", 3 * 3600


class NoCredentials(Exception):
    """The metadata service or the registry gave no token."""


class Credentials(NamedTuple):
    username: str
    password: str
    valid_seconds: float


def _elastic_container_registry(host: str) -> Credentials:
    config = botocore.config.Config(
        connect_timeout=_TIMEOUT, read_timeout=_TIMEOUT, retries={"mode": "standard", "max_attempts": 2}
    )
    trust.export_to_cloud_libraries()
    region = host.partition(".ecr.")[2].partition(".")[0]
    try:
        response = boto3.client("ecr", region_name=region, config=config).get_authorization_token()
    except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError, ValueError) as error:
        raise NoCredentials(str(error)) from error
    token = response["authorizationData"][0]
    username, _, password = base64.b64decode(token["authorizationToken"]).decode().partition(":")
    return Credentials(username, password, token["expiresAt"].timestamp() - time.time())


def _artifact_registry(host: str) -> Credentials:
    server = os.environ.get("GCE_METADATA_HOST", _METADATA_ADDRESS)
    url = f"http://{server}/computeMetadata/v1/instance/service-accounts/default/token"
    token = _read_metadata(url, {"Metadata-Flavor": "Google"})
    return Credentials("oauth2accesstoken", token["access_token"], float(token.get("expires_in", 0)))


def _azure_container_registry(host: str) -> Credentials:
    server = os.environ.get("AZURE_POD_IDENTITY_AUTHORITY_HOST", f"http://{_METADATA_ADDRESS}")
    # A token for this audience is of no use at the Resource Manager, where the control plane can do more.
    parameters = {"api-version": "2018-02-01", "resource": "https://containerregistry.azure.net"}
    # Others can give the machine more identities, as Azure Policy does for its agents.
    if client_id := os.environ.get("AZURE_CLIENT_ID"):
        parameters["client_id"] = client_id
    query = urllib.parse.urlencode(parameters)
    token = _read_metadata(f"{server}/metadata/identity/oauth2/token?{query}", {"Metadata": "true"})
    form = {"grant_type": "access_token", "service": host, "access_token": token["access_token"]}
    request = urllib.request.Request(f"https://{host}/oauth2/exchange", urllib.parse.urlencode(form).encode())
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=trust.client_context()))
    response = _request_token(opener, request, "refresh_token")
    return Credentials(_ACR_USER, response["refresh_token"], _ACR_TOKEN_SECONDS)


def _read_metadata(url: str, headers: dict[str, str]) -> Any:
    """Asks the metadata service directly, because a proxy would get its own machine's token."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    return _request_token(opener, urllib.request.Request(url, headers=headers), "access_token")


def _request_token(opener: urllib.request.OpenerDirector, request: urllib.request.Request, field: str) -> Any:
    """Returns a JSON response that has ``field``. Raises: NoCredentials."""
    try:
        with opener.open(request, timeout=_TIMEOUT) as response:
            body = json.load(response)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise NoCredentials(f"the request to {request.host} failed: {error}") from error
    if not isinstance(body, dict) or field not in body:
        raise NoCredentials(f"the response of {request.host} has no {field}")
    return body


BY_CLOUD: Mapping[str, Callable[[str], Credentials]] = {
    "aws": _elastic_container_registry,
    "gcp": _artifact_registry,
    "azure": _azure_container_registry,
}
