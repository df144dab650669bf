"""Finds AWS credentials in the environment or from the EC2 instance's IAM role.

Source: docs.aws.amazon.com/AWSEC2/latest/UserGuide/instance-metadata-security-credentials.html (IMDSv2).
"""

import http.client
import os
from collections.abc import Mapping
from contextlib import closing
from typing import Final
from urllib.parse import urlsplit

import msgspec

from control_plane.lib.s3.signature import Credentials

ENDPOINT: Final = "AWS_EC2_METADATA_SERVICE_ENDPOINT"
"""Overrides the metadata service endpoint, as in the AWS SDKs."""
DISABLED: Final = "AWS_EC2_METADATA_DISABLED"
"""Setting this to ``true`` disables use of the metadata service."""
_DEFAULT_ENDPOINT: Final = "http://169.254.169.254"
_ROLES_PATH: Final = "/latest/meta-data/iam/security-credentials/"
_TIMEOUT: Final = 5.0


class NoCredentials(Exception):
    """The machine has no IAM role or is not an EC2 instance."""


class _RoleCredentialsResponse(msgspec.Struct, frozen=True, rename="pascal"):
    access_key_id: str
    secret_access_key: str
    token: str


def from_environment(environment: Mapping[str, str] = os.environ) -> Credentials:
    """Reads the standard AWS environment variables. Missing values are empty."""
    return Credentials(
        access_key=environment.get("AWS_ACCESS_KEY_ID", ""),
        secret_key=environment.get("AWS_SECRET_ACCESS_KEY", ""),
        token=environment.get("AWS_SESSION_TOKEN", ""),
    )


def from_instance_role(environment: Mapping[str, str] = os.environ) -> Credentials:
    """Fetches the instance role's credentials through IMDSv2.

    Raises: NoCredentials.
    """
    if environment.get(DISABLED, "").lower() == "true":
        raise NoCredentials(f"there are no credentials, and {DISABLED} prevents using the machine's IAM role")
    host = urlsplit(environment.get(ENDPOINT) or _DEFAULT_ENDPOINT).netloc
    try:
        ttl_header = {"X-aws-ec2-metadata-token-ttl-seconds": "60"}
        headers = {
            "X-aws-ec2-metadata-token": _imds_request(host, "PUT", "/latest/api/token", ttl_header).decode()
        }
        role = _imds_request(host, "GET", _ROLES_PATH, headers).decode().split()[0]
        role_credentials = msgspec.json.decode(
            _imds_request(host, "GET", f"{_ROLES_PATH}{role}", headers), type=_RoleCredentialsResponse
        )
    except (OSError, http.client.HTTPException, msgspec.DecodeError, IndexError) as error:
        raise NoCredentials(f"this machine has no IAM role: {error}") from error
    return Credentials(
        access_key=role_credentials.access_key_id,
        secret_key=role_credentials.secret_access_key,
        token=role_credentials.token,
    )


def _imds_request(host: str, method: str, path: str, headers: Mapping[str, str]) -> bytes:
    with closing(http.client.HTTPConnection(host, timeout=_TIMEOUT)) as connection:
        connection.request(method, path, headers=dict(headers))
        response = connection.getresponse()
        if response.status != http.HTTPStatus.OK:
            raise http.client.HTTPException(f"{response.status} {response.reason}")
        return response.read()
