"""Invalidates auto-generated service account tokens that are no longer used, and later deletes them.

Source: k8s.io/kubernetes/pkg/controller/serviceaccount/legacy_serviceaccount_token_cleaner.go, KEP-2799.
"""

import logging
import re
from datetime import UTC, date, datetime, time, timedelta
from typing import Final

from control_plane.api import legacy_tokens, pod_references, v1
from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import (
    annotations_of,
    is_deleting,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    parse_time,
    resource_version_of,
)
from control_plane.api.resources import CONFIG_MAPS, PODS, SECRETS, SERVICE_ACCOUNTS
from control_plane.client import paused_namespaces
from control_plane.client.informer import Informer
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.access import token_secrets
from control_plane.controller_manager.context import ControllerContext

log = logging.getLogger(__name__)

_INTERVAL_SECONDS: Final = 24 * 3600.0


class LegacyTokenCleaner:
    """Looks at all token Secrets once a day. Those that users created themselves are left alone."""

    def __init__(self, context: ControllerContext) -> None:
        self._client, self._clock = context.client, context.clock
        self._period = timedelta(seconds=context.options.legacy_token_clean_up_period)
        self._secrets: Informer[v1.Secret] = context.informers.informer(
            SECRETS, field_selector=f"type={token_secrets.SECRET_TYPE}"
        )
        self._accounts: Informer[v1.ServiceAccount] = context.informers.informer(SERVICE_ACCOUNTS)
        self._pods = context.informers.informer(PODS)

    async def run(self) -> None:
        await self._secrets.wait_for_sync()
        await self._accounts.wait_for_sync()
        await self._pods.wait_for_sync()
        while True:
            try:
                await self._clean_up()
            except (StatusError, Unavailable) as error:
                log.warning("legacy service account tokens are not cleaned up today: %s", error)
            await self._clock.sleep(_INTERVAL_SECONDS)

    async def _clean_up(self) -> None:
        cutoff = self._clock.now() - self._period
        candidates = [secret for secret in self._secrets.lister.list() if self._is_unused(secret, cutoff)]
        if not candidates or not await self._was_tracking_at(cutoff):
            return
        mounted = {
            (namespace, name)
            for namespace in set(map(namespace_of, candidates))
            for pod in self._pods.lister.list(namespace)
            for name in pod_references.pod_secrets(pod.get("spec") or {})
        }
        for secret in candidates:
            if key_of(secret) in mounted or paused_namespaces.may_hide(namespace_of(secret)):
                continue
            try:
                await self._invalidate_or_delete(secret, cutoff)
            except StatusError as error:
                if not (is_conflict(error) or is_not_found(error)):
                    log.warning("the legacy token %s is not cleaned up: %s", key_of(secret), error)

    async def _was_tracking_at(self, moment: datetime) -> bool:
        """A missing label says nothing about the time before tracking, which began at some hour of a day."""
        tracking: v1.ConfigMap = await self._client.get(
            CONFIG_MAPS, legacy_tokens.TRACKING_CONFIG_MAP, "kube-system"
        )
        since = _parse_date((tracking.get("data") or {}).get("since", ""))
        return since is not None and moment - datetime.combine(since, time(), UTC) >= timedelta(days=1)

    def _is_unused(self, secret: v1.Secret, cutoff: datetime) -> bool:
        """Whether the token is auto-generated, and was neither created nor used since ``cutoff``."""
        if is_deleting(secret) or parse_time(secret["metadata"]["creationTimestamp"]) >= cutoff:
            return False
        if (label := labels_of(secret).get(legacy_tokens.LAST_USED)) is not None:
            last_used = _parse_date(label)
            if last_used is None or last_used >= cutoff.date():
                return False
        account_name = annotations_of(secret).get(token_secrets.NAME_ANNOTATION, "")
        account = self._accounts.lister.get(account_name, namespace_of(secret))
        return (
            account is not None
            and token_secrets.belongs_to_account(secret, account)
            and any(reference.get("name") == name_of(secret) for reference in account.get("secrets") or ())
        )

    async def _invalidate_or_delete(self, secret: v1.Secret, cutoff: datetime) -> None:
        """Both writes fail if the Secret has changed, as it does when the token is used."""
        key, version = key_of(secret), resource_version_of(secret)
        invalid_since = _parse_date(labels_of(secret).get(legacy_tokens.INVALID_SINCE, ""))
        if invalid_since is None:
            labels = {legacy_tokens.INVALID_SINCE: str(self._clock.now().date())}
            patch = {"metadata": {"resourceVersion": version, "labels": labels}}
            await self._client.patch(SECRETS, key.name, patch, key.namespace)
            log.info("invalidated the unused legacy token %s", key)
        elif invalid_since < cutoff.date():
            await self._client.delete(SECRETS, key.name, key.namespace, resource_version=version)
            log.info("deleted the legacy token %s, which was invalid since %s", key, invalid_since)


def _parse_date(text: str) -> date | None:
    try:
        return date.fromisoformat(text) if re.fullmatch(r"\d{4}-\d\d-\d\d", text) else None
    except ValueError:
        return None
