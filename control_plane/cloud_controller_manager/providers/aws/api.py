"""Runs boto3 calls in threads and converts their errors to CloudError."""

import asyncio
from collections.abc import Callable, Collection
from typing import Any

import boto3
import botocore.config
import botocore.credentials
import botocore.exceptions
import botocore.session

from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, NoSuchMachine
from control_plane.cloud_controller_manager.providers.aws.config import Config

_INSTANCE_NOT_FOUND_CODES = frozenset(("InvalidInstanceID.NotFound", "InvalidInstanceID.Malformed"))
_THROTTLING_CODES = frozenset(
    ("RequestLimitExceeded", "Throttling", "ThrottlingException", "TooManyRequestsException")
)
_RETRY_SECONDS = 15.0
_MAX_FILTER_VALUES = 200
"""EC2's limit on the values in one filter."""
_TIMEOUT = 15


class _AssumedRole:
    """A botocore credential resolver that assumes a role again before its credentials expire."""

    def __init__(self, sts: Any, role: str) -> None:
        self._sts, self._role_arn = sts, role

    def load_credentials(self) -> Any:
        return botocore.credentials.RefreshableCredentials.create_from_metadata(
            self._assume_role(), self._assume_role, "assume-role"
        )

    def _assume_role(self) -> dict[str, str]:
        response = self._sts.assume_role(RoleArn=self._role_arn, RoleSessionName="cloud-controller-manager")
        credentials = response["Credentials"]
        return {
            "access_key": credentials["AccessKeyId"],
            "secret_key": credentials["SecretAccessKey"],
            "token": credentials["SessionToken"],
            "expiry_time": credentials["Expiration"].isoformat(),
        }


class Api:
    """Holds the boto3 clients ``ec2`` and ``elbv2``, whose methods must be run through ``call``."""

    def __init__(self, config: Config) -> None:
        """Creates the clients. Raises: CloudError if the region or credentials are missing."""
        self.config = config
        settings = botocore.config.Config(
            connect_timeout=_TIMEOUT, read_timeout=_TIMEOUT, retries={"mode": "standard", "max_attempts": 3}
        )
        try:
            session = boto3.session.Session(region_name=config.region or None)
            if config.role:
                session = self._assumed_role_session(session, settings)
            self.region: str = session.region_name or ""
            if not self.region:
                raise CloudError("no region: set Zone in the cloud configuration, or AWS_REGION")
            self.ec2: Any = self._create_client(session, "ec2", settings)
            self.elbv2: Any = self._create_client(session, "elbv2", settings)
        except botocore.exceptions.BotoCoreError as error:
            raise CloudError(str(error)) from error

    def _create_client(self, session: Any, service: str, settings: Any) -> Any:
        return session.client(service, endpoint_url=self.config.endpoints.get(service), config=settings)

    def _assumed_role_session(self, session: Any, settings: Any) -> Any:
        """Return a session that uses the configured role. Raises CloudError: STS denies it."""
        role = _AssumedRole(self._create_client(session, "sts", settings), self.config.role)
        core = botocore.session.Session()
        core.register_component("credential_provider", role)
        try:
            core.get_credentials()
        except botocore.exceptions.ClientError as error:
            raise CloudError(
                f"cannot assume RoleARN {self.config.role}: {error}; check the role's trust policy"
            ) from error
        return boto3.session.Session(botocore_session=core, region_name=session.region_name)

    async def call(self, method: Callable[..., Any], **parameters: Any) -> Any:
        """Runs a boto3 method in a thread.

        Raises: NoSuchMachine, CloudError.
        """
        try:
            return await asyncio.to_thread(method, **parameters)
        except botocore.exceptions.ClientError as error:
            code = error.response.get("Error", {}).get("Code", "")
            if code in _INSTANCE_NOT_FOUND_CODES:
                raise NoSuchMachine(str(error)) from error
            raise ApiError(
                str(error), code, retry_after=_RETRY_SECONDS if code in _THROTTLING_CODES else 0.0
            ) from error
        except botocore.exceptions.BotoCoreError as error:
            raise CloudError(str(error)) from error

    async def list_all(self, client: Any, method: str, key: str, **parameters: Any) -> list[Any]:
        """Returns the items under ``key`` from all pages of a list call.

        Raises: CloudError.
        """

        def read_pages(**kwargs: Any) -> list[Any]:
            return [item for page in client.get_paginator(method).paginate(**kwargs) for item in page[key]]

        items: list[Any] = await self.call(read_pages, **parameters)
        return items

    async def describe_instances(self, **parameters: Any) -> list[Any]:
        """EC2 instances, newest first. Raises NoSuchMachine, CloudError."""
        reservations = await self.list_all(self.ec2, "describe_instances", "Reservations", **parameters)
        results = [instance for reservation in reservations for instance in reservation["Instances"]]
        return sorted(results, key=lambda instance: str(instance.get("LaunchTime", "")), reverse=True)

    async def instances_by_id(self, identities: Collection[str]) -> list[Any]:
        """Returns those of the instances that exist, querying in batches.

        Raises: CloudError.
        """
        sorted_ids = sorted(identities)
        results: list[Any] = []
        for start in range(0, len(sorted_ids), _MAX_FILTER_VALUES):
            id_filter = {"Name": "instance-id", "Values": sorted_ids[start : start + _MAX_FILTER_VALUES]}
            results += await self.describe_instances(Filters=[id_filter])
        return results


class ApiError(CloudError):
    """An AWS error response, with its error ``code``."""

    def __init__(self, message: str, code: str, *, retry_after: float = 0.0) -> None:
        super().__init__(message, retry_after=retry_after)
        self.code = code


def instance_id(node: Object) -> str:
    """Extracts the instance ID from ``aws:///<zone>/<instance>`` or a bare ID. Returns "" without one."""
    text = str((node.get("spec") or {}).get("providerID") or "")
    if not text.startswith("aws://") and not text.startswith("i-"):
        return ""
    return text.rpartition("/")[2]


def tag_value(resource: Any, name: str) -> str | None:
    return next((entry["Value"] for entry in resource.get("Tags") or () if entry["Key"] == name), None)


def cluster_tag(cluster: str) -> str:
    return f"kubernetes.io/cluster/{cluster}"
