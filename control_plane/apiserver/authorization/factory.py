"""Builds the authorizers from flags or ``--authorization-config``, and reloads that file.

Source: kubernetes/pkg/kubeapiserver/{authorizer/{config,reload}.go,options/authorization.go}.
"""

import logging
from collections.abc import Sequence

import msgspec

from control_plane.apiserver import request
from control_plane.apiserver.authorization import interface, node, rbac, union
from control_plane.apiserver.storage.interface import Store
from control_plane.component_base import config_reload, config_reload_metrics
from control_plane.component_base.flags import UsageError, read_file
lazy from control_plane.apiserver.authorization import abac, conditions, configuration, webhook
lazy from control_plane.apiserver.webhook.kubeconfig import webhook_from_kubeconfig
lazy from control_plane.lib.duration import parse_duration

log = logging.getLogger(__name__)

MODES = ("ABAC", "AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook")
FLAG = "authorization-config"
#: Flags that overlap with the configuration file.
_FLAGS = (
    "authorization-mode",
    "authorization-policy-file",
    "authorization-webhook-config-file",
    "authorization-webhook-version",
    "authorization-webhook-cache-authorized-ttl",
    "authorization-webhook-cache-unauthorized-ttl",
)


class AuthorizationOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The ``--authorization-*`` flags. ``given`` names those that were set explicitly."""

    mode: tuple[str, ...] = ("AlwaysAllow",)
    config: str = ""
    policy_file: str = ""
    webhook_config_file: str = ""
    webhook_version: str = "v1beta1"
    webhook_cache_authorized_ttl: float = 300.0
    webhook_cache_unauthorized_ttl: float = 30.0
    given: frozenset[str] = frozenset()


class Authorization(union.UnionAuthorizer):
    """The configured chain of authorizers. ``rbac_authorizer`` is exposed for escalation checks."""

    def __init__(self, options: AuthorizationOptions, store: Store) -> None:
        self._options = options
        self._store = store
        self.rbac_authorizer: rbac.RBACAuthorizer | None = None
        self._builtin_authorizers: dict[str, union.ModeAuthorizer] = {}
        self._config_file_stamp = config_reload.file_stamp(options.config) if options.config else None
        self._config_bytes = b""
        super().__init__(
            self._authorizers_from_file(first=True) if options.config else self._authorizers_from_flags()
        )
        self._initial_types = frozenset(self._builtin_authorizers)

    async def run(self) -> None:
        """Watches the configuration file, if there is one."""
        if self._options.config:
            config_reload_metrics.reload_metrics("authorization").record_active_config(
                config_reload_metrics.config_hash(self._config_bytes)
            )
            await config_reload.watch_file_changes(
                self._options.config, self._reload_config, self._config_file_stamp
            )

    async def _reload_config(self) -> None:
        try:
            modes = self._authorizers_from_file(first=False)
        except (OSError, ValueError, UsageError) as error:
            log.error("authorization configuration not reloaded: %s", error)
            config_reload_metrics.reload_metrics("authorization").record_reload("failure")
            return
        if modes:
            self.replace_authorizers(modes)
            log.info("authorization configuration reloaded from %s", self._options.config)
            config_reload_metrics.reload_metrics("authorization").record_reload("success")
            config_reload_metrics.reload_metrics("authorization").record_active_config(
                config_reload_metrics.config_hash(self._config_bytes)
            )

    # -- building the chain

    def _authorizers_from_flags(self) -> list[union.NamedAuthorizer]:
        options = self._options
        check(options)
        modes = [union.NamedAuthorizer(union.PrivilegedGroups(request.MASTERS_GROUP))]
        for mode in options.mode:
            if mode == "Webhook":
                authorizer = self._webhook_from_flags()
                modes.append(union.NamedAuthorizer(authorizer, "Webhook", "default"))
            else:
                modes.append(union.NamedAuthorizer(self._builtin_authorizer(mode), mode, mode.lower()))
        return modes

    def _authorizers_from_file(self, *, first: bool) -> list[union.NamedAuthorizer]:
        """Builds the authorizers from the file, or returns an empty list if it is unchanged."""
        path = self._options.config
        if first:
            check(self._options)
        data = read_file(path, FLAG)
        if not first and data == self._config_bytes:
            return []
        config = configuration.read(data, path)
        if not first:
            self._check_reloaded_types({item.type for item in config.authorizers} - {"Webhook"})
        modes = [union.NamedAuthorizer(union.PrivilegedGroups(request.MASTERS_GROUP))]
        for item in config.authorizers:
            authorizer = (
                self._builtin_authorizer(item.type)
                if item.webhook is None
                else self._webhook_from_config(item)
            )
            modes.append(union.NamedAuthorizer(authorizer, item.type, item.name))
        self._config_bytes = data
        return modes

    def _check_reloaded_types(self, new_types: set[str]) -> None:
        """Rejects a reload that removes an initial authorizer type or adds a stateful one.

        Raises: ValueError.
        """
        missing_types = self._initial_types - new_types
        if missing_types:
            raise ValueError(
                f"authorizer types {sorted(missing_types)} were enabled at startup and cannot be removed"
            )
        for added_type in sorted(new_types - self._initial_types - {"AlwaysAllow", "AlwaysDeny"}):
            raise ValueError(
                f"authorizer type {added_type} is not allowed if it was not enabled at initial server startup"
            )

    def _builtin_authorizer(self, mode: str) -> union.ModeAuthorizer:
        """Returns the single instance of a built-in authorizer."""
        existing_authorizer = self._builtin_authorizers.get(mode)
        if existing_authorizer is not None:
            return existing_authorizer
        if mode == "RBAC":
            authorizer: union.ModeAuthorizer = rbac.RBACAuthorizer(self._store)
            assert isinstance(authorizer, rbac.RBACAuthorizer)
            self.rbac_authorizer = authorizer
        elif mode == "Node":
            authorizer = node.NodeAuthorizer(self._store)
        elif mode == "ABAC":
            if not self._options.policy_file:
                raise ValueError("authorization-mode ABAC's authorization policy file not passed")
            authorizer = abac.load(self._options.policy_file)
        else:
            authorizer = union.AlwaysAllow() if mode == "AlwaysAllow" else union.AlwaysDeny()
        self._builtin_authorizers[mode] = authorizer
        return authorizer

    def _webhook_from_flags(self) -> union.ModeAuthorizer:
        options = self._options
        return webhook.WebhookAuthorizer(
            webhook_from_kubeconfig(options.webhook_config_file),
            version=options.webhook_version,
            authorized_ttl=options.webhook_cache_authorized_ttl,
            unauthorized_ttl=options.webhook_cache_unauthorized_ttl,
        )

    @staticmethod
    def _webhook_from_config(item: configuration.Authorizer) -> union.ModeAuthorizer:
        settings = item.webhook
        assert settings is not None
        allowed_ttl, denied_ttl = settings.cache_ttls
        match_conditions = None
        if settings.match_conditions:
            expressions = [condition.expression for condition in settings.match_conditions]
            match_conditions = conditions.MatchConditions(expressions, item.name)
        return webhook.WebhookAuthorizer(
            webhook_from_kubeconfig(
                settings.connection_info.kube_config_file or "", timeout=parse_duration(settings.timeout)
            ),
            name=item.name,
            version=settings.subject_access_review_version,
            authorized_ttl=allowed_ttl,
            unauthorized_ttl=denied_ttl,
            on_error="deny" if settings.failure_policy == "Deny" else "no-opinion",
            matching=match_conditions,
        )


def check(options: AuthorizationOptions) -> None:
    """Checks that the flags are consistent.

    Raises: ValueError.
    """
    if options.config:
        conflicting_flags = sorted(options.given.intersection(_FLAGS) - {"authorization-policy-file"})
        if conflicting_flags:
            raise ValueError(
                "--authorization-config can not be specified when --authorization-mode or "
                "--authorization-webhook-* flags are defined"
            )
        return
    modes = options.mode
    if not modes:
        raise ValueError("at least one authorization-mode must be passed")
    for position, mode in enumerate(modes):
        if mode not in MODES:
            raise ValueError(f'authorization-mode "{mode}" is not a valid mode')
        if mode in modes[:position]:
            raise ValueError(f'authorization-mode "{mode}" has mode specified more than once')
    if "ABAC" in modes and not options.policy_file:
        raise ValueError("authorization-mode ABAC's authorization policy file not passed")
    if "ABAC" not in modes and options.policy_file:
        raise ValueError("cannot specify --authorization-policy-file without mode ABAC")
    if "Webhook" in modes and not options.webhook_config_file:
        raise ValueError("authorization-mode Webhook's authorization config file not passed")
    if "Webhook" not in modes and options.webhook_config_file:
        raise ValueError("cannot specify --authorization-webhook-config-file without mode Webhook")
    if options.webhook_version not in ("v1", "v1beta1"):
        raise ValueError(
            f'unsupported webhook authorizer version "{options.webhook_version}", supported versions are '
            '"v1", "v1beta1"'
        )


def build(options: AuthorizationOptions, store: Store) -> Authorization:
    """Builds the chain of authorizers.

    Raises: OSError, ValueError, UsageError for flags and files that cannot be used.
    """
    return Authorization(options, store)


def build_authorizer(modes: Sequence[str], store: Store) -> Authorization:
    """Builds the chain from ``--authorization-mode`` alone.

    Raises: ValueError.
    """
    return build(AuthorizationOptions(mode=tuple(modes)), store)


__all__ = ["Authorization", "AuthorizationOptions", "build", "build_authorizer", "interface"]
