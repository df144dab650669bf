"""Finds a Service's target groups, including those that no load balancer lists any more.

AWS releases a target group some time after its listener is deleted, and cannot filter target groups by tag or
by the beginning of their names. So those of the region are listed once, for what an earlier process left,
and the ones that this process creates are remembered.
"""

import asyncio
import logging
from collections.abc import Collection, Iterable
from typing import Any

from control_plane.cloud_controller_manager.providers.aws import load_balancer_spec
from control_plane.cloud_controller_manager.providers.aws.api import Api, ApiError, cluster_tag, tag_value

log = logging.getLogger(__name__)
SERVICE_TAG = "kubernetes.io/service-name"
_NOT_FOUND = "TargetGroupNotFound"
_MAX_PAGE_SIZE = 400


class TargetGroupIndex:
    """The names of target groups, each with its Service (``namespace/name``)."""

    def __init__(self, api: Api) -> None:
        self._api = api
        #: None until the tags have been read, and empty for a group that is not this cluster's.
        self._services: dict[str, str | None] = {}
        self._is_loaded = False
        self._loading = asyncio.Lock()

    def remember(self, service: str, names: Iterable[str]) -> None:
        """Records a Service's target groups. Call it before creating one, as the response may get lost."""
        self._services.update(dict.fromkeys(names, service))

    async def arns_of(self, cluster_id: str, service: str, *, in_use: Collection[str] = ()) -> list[str]:
        """Returns the ARNs of a Service's target groups, except those named in ``in_use``.

        Raises: CloudError.
        """
        await self._load()
        prefix, arns = load_balancer_spec.target_group_prefix(service), []
        candidates = [
            name
            for name, owner in self._services.items()
            if name not in in_use and (owner == service or (owner is None and name.startswith(prefix)))
        ]
        for name in candidates:
            try:
                response = await self._api.call(self._api.elbv2.describe_target_groups, Names=[name])
                arn = response["TargetGroups"][0]["TargetGroupArn"]
                if self._services.get(name) is None:
                    self._services[name] = await self._read_service(cluster_id, arn)
            except ApiError as error:
                if error.code != _NOT_FOUND:
                    raise
                self._services.pop(name, None)
            else:
                if self._services[name] == service:
                    arns.append(arn)
        return arns

    async def _load(self) -> None:
        async with self._loading:
            if self._is_loaded:
                return
            groups = await self._api.list_all(
                self._api.elbv2, "describe_target_groups", "TargetGroups", PageSize=_MAX_PAGE_SIZE
            )
            for group in groups:
                self._services.setdefault(group["TargetGroupName"], None)
            self._is_loaded = True

    async def _read_service(self, cluster_id: str, arn: str) -> str | None:
        try:
            response: Any = await self._api.call(self._api.elbv2.describe_tags, ResourceArns=[arn])
        except ApiError as error:
            if error.code != "AccessDenied":
                raise
            # Roles written for earlier releases lack this permission; their Services must keep working.
            log.warning("cannot check whether target group %s is unused: %s", arn, error)
            return None
        for description in response["TagDescriptions"]:
            if tag_value(description, cluster_tag(cluster_id)) == "owned":
                return tag_value(description, SERVICE_TAG) or ""
        return ""
