"""Runs the JWT authenticators and reloads ``--authentication-config`` when it changes.

New issuers must become ready before they replace the old ones.

Source: kubernetes/pkg/kubeapiserver/options/authentication.go (updateAuthenticationConfig).
"""

import asyncio
import contextlib
import logging
from collections.abc import Sequence

from control_plane.api import errors
from control_plane.apiserver.authentication import configuration, interface, oidc
from control_plane.apiserver.authentication.openid_provider import ALGORITHMS, oidc_metrics
from control_plane.component_base import config_reload, config_reload_metrics
from control_plane.component_base.flags import UsageError, read_file

log = logging.getLogger(__name__)

FLAG = "authentication-config"
#: The time in seconds for new issuers to become ready.
HEALTHY_WITHIN = 60.0


class JWTAuthenticators:
    """Dispatches a token to its issuer. Without a ``path``, the settings come from flags and are fixed."""

    def __init__(
        self,
        settings: Sequence[configuration.JWTAuthenticator],
        *,
        path: str = "",
        data: bytes = b"",
        anonymous: configuration.Anonymous | None = None,
        disallowed_issuers: Sequence[str] = (),
        algorithms: Sequence[str] = ALGORITHMS,
    ) -> None:
        self._config_path = path
        self._config_digest = config_reload_metrics.config_hash(data)
        self._config_file_stamp = config_reload.file_stamp(path) if path else None
        self._reload_timeouts = 0
        self._anonymous_config = anonymous
        self._disallowed_issuers = tuple(disallowed_issuers)
        self._oidc_authenticators = [oidc.OidcAuthenticator(jwt, algorithms=algorithms) for jwt in settings]

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        failure: errors.StatusError | None = None
        for issuer in self._oidc_authenticators:
            try:
                result = await issuer.authenticate_token(token, audiences)
            except errors.StatusError as error:
                failure = failure or error
                continue
            if result is not None:
                return result
        if failure is not None:
            raise failure
        return None

    async def run(self) -> None:
        """Starts the issuers and watches the file until cancelled."""
        for issuer in self._oidc_authenticators:
            issuer.start()
        try:
            if self._config_path:
                config_reload_metrics.reload_metrics("authentication").record_active_config(
                    self._config_digest
                )
                await config_reload.watch_file_changes(
                    self._config_path,
                    self._reload_config,
                    (self._config_file_stamp, 0),
                    look=self._reload_fingerprint,
                )
            else:
                await asyncio.Event().wait()
        finally:
            await _close_issuers(self._oidc_authenticators)

    def _reload_fingerprint(self, path: str) -> object:
        """Changes with the file and after each timeout, so that an unavailable issuer is tried again."""
        return config_reload.file_stamp(path), self._reload_timeouts

    async def _reload_config(self) -> None:
        counters = config_reload_metrics.reload_metrics("authentication")
        issuers: list[oidc.OidcAuthenticator] = []
        try:
            data = read_file(self._config_path, FLAG)
            digest = config_reload_metrics.config_hash(data)
            if digest == self._config_digest:
                return
            config = configuration.read(data, self._config_path, self._disallowed_issuers)
            issuers = [oidc.OidcAuthenticator(jwt) for jwt in config.jwt]
            async with asyncio.timeout(HEALTHY_WITHIN):
                await asyncio.gather(*(issuer.wait_until_ready() for issuer in issuers))
        except (UsageError, ValueError, TimeoutError) as error:
            reason = str(error) or "an issuer is unavailable"
            log.error("authentication configuration not reloaded: %s", reason)
            counters.record_reload("failure")
            self._reload_timeouts += isinstance(error, TimeoutError)
            await _close_issuers(issuers)
            return
        if config.anonymous != self._anonymous_config:
            log.warning(
                "%s: a change of anonymous takes effect when the server is restarted", self._config_path
            )
        old_authenticators, self._oidc_authenticators, self._config_digest = (
            self._oidc_authenticators,
            issuers,
            digest,
        )
        log.info("authentication configuration reloaded from %s", self._config_path)
        counters.record_reload("success")
        counters.record_active_config(digest)
        await _close_issuers(old_authenticators)
        for url in {issuer.issuer_url for issuer in old_authenticators} - {
            issuer.issuer_url for issuer in issuers
        }:
            oidc_metrics().remove_issuer(url)


async def _close_issuers(issuers: Sequence[oidc.OidcAuthenticator]) -> None:
    with contextlib.suppress(asyncio.CancelledError):
        for issuer in issuers:
            await issuer.close()


def load(
    path: str, disallowed_issuers: Sequence[str]
) -> tuple[JWTAuthenticators, configuration.Anonymous | None]:
    """Loads the authenticators and the anonymous settings from a configuration file.

    Raises: UsageError.
    """
    data = read_file(path, FLAG)
    config = configuration.read(data, path, disallowed_issuers)
    authenticators = JWTAuthenticators(
        config.jwt, path=path, data=data, anonymous=config.anonymous, disallowed_issuers=disallowed_issuers
    )
    return authenticators, config.anonymous
