"""The schema of KubeSchedulerConfiguration and its validation rules.

Source: k8s.io/kube-scheduler/config/v1 (types.go), k8s.io/kubernetes/pkg/scheduler/apis/config
(v1/defaults.go, validation/validation.go), k8s.io/component-base/config/validation.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from control_plane.lib.duration import parse_duration
from control_plane.scheduler.extenders import ExtenderConfig
from control_plane.scheduler.plugin_arguments import Strict

DEFAULT_NAME: Final = "default-scheduler"


class ClientConnection(Strict, frozen=True):
    """Settings for the connection to the API server."""

    kubeconfig: str = ""
    accept_content_types: str = ""
    content_type: str = ""
    qps: float = 50
    burst: int = 100


class LeaderElection(Strict, frozen=True):
    """The Lease and the timing that scheduler instances use to elect a leader."""

    leader_elect: bool = True
    lease_duration: str = "15s"
    renew_deadline: str = "10s"
    retry_period: str = "2s"
    resource_lock: str = "leases"
    resource_name: str = "kube-scheduler"
    resource_namespace: str = "kube-system"


class Plugin(Strict, frozen=True):
    """A plugin's name, with a weight if it is a score plugin."""

    name: str
    weight: int | None = None


class PluginSet(Strict, frozen=True):
    """The plugins to enable and disable at one extension point."""

    enabled: list[Plugin] = []
    disabled: list[Plugin] = []


class Plugins(Strict, frozen=True):
    """A profile's changes to the default plugins, by extension point."""

    multi_point: PluginSet = PluginSet()
    filter: PluginSet = PluginSet()
    post_filter: PluginSet = PluginSet()
    score: PluginSet = PluginSet()
    pre_enqueue: PluginSet = PluginSet()
    queue_sort: PluginSet = PluginSet()
    pre_filter: PluginSet = PluginSet()
    pre_score: PluginSet = PluginSet()
    reserve: PluginSet = PluginSet()
    permit: PluginSet = PluginSet()
    pre_bind: PluginSet = PluginSet()
    bind: PluginSet = PluginSet()
    post_bind: PluginSet = PluginSet()
    placement_generate: PluginSet = PluginSet()
    placement_score: PluginSet = PluginSet()
    pod_group_post_filter: PluginSet = PluginSet()


class PluginConfig(Strict, frozen=True):
    """The arguments of one plugin, before they are decoded."""

    name: str
    args: dict[str, Any] = {}


class Profile(Strict, frozen=True):
    """A scheduling profile. The name is optional if there is only one profile."""

    scheduler_name: str | None = None
    plugins: Plugins = Plugins()
    plugin_config: list[PluginConfig] = []
    percentage_of_nodes_to_score: int | None = None

    @property
    def name(self) -> str:
        return DEFAULT_NAME if self.scheduler_name is None else self.scheduler_name


class KubeSchedulerConfiguration(Strict, frozen=True):
    """The top level of the file that ``--config`` names."""

    client_connection: ClientConnection = ClientConnection()
    leader_election: LeaderElection = LeaderElection()
    profiles: list[Profile] = []
    extenders: list[ExtenderConfig] = []
    parallelism: int = 16
    percentage_of_nodes_to_score: int | None = None
    pod_initial_backoff_seconds: int = 1
    pod_max_backoff_seconds: int = 10
    delay_cache_until_active: bool = True
    enable_profiling: bool = False
    enable_contention_profiling: bool = False


def validate_configuration(config: KubeSchedulerConfiguration) -> Iterator[str]:
    """Yields the configuration's validation errors, except those in plugin arguments."""
    if config.client_connection.burst < 0:
        yield "clientConnection.burst: must be non-negative"
    yield from _validate_leader_election(config.leader_election)
    if config.parallelism <= 0:
        yield "parallelism: should be an integer value greater than zero"
    percentages = [config.percentage_of_nodes_to_score]
    percentages += [profile.percentage_of_nodes_to_score for profile in config.profiles]
    if any(percent is not None and not 0 <= percent <= 100 for percent in percentages):
        yield "percentageOfNodesToScore: not in valid range [0-100]"
    if config.pod_initial_backoff_seconds <= 0:
        yield "podInitialBackoffSeconds: must be greater than 0"
    if config.pod_max_backoff_seconds < config.pod_initial_backoff_seconds:
        yield "podMaxBackoffSeconds: must be greater than or equal to podInitialBackoffSeconds"
    yield from _validate_profiles(config.profiles)
    yield from _validate_extenders(config.extenders)


def _validate_leader_election(election: LeaderElection) -> Iterator[str]:
    if not election.leader_elect:
        return
    if election.resource_lock != "leases":
        yield "leaderElection.resourceLock: only 'leases' is supported"
    seconds = {}
    for name in ("lease_duration", "renew_deadline", "retry_period"):
        try:
            seconds[name] = parse_duration(getattr(election, name))
        except ValueError as error:
            yield f"leaderElection: {error}"
            return
    if seconds["retry_period"] <= 0:
        yield "leaderElection.retryPeriod: must be greater than zero"
    if seconds["lease_duration"] <= seconds["renew_deadline"]:
        yield "leaderElection.leaseDuration: must be greater than renewDeadline"


def _validate_profiles(profiles: Sequence[Profile]) -> Iterator[str]:
    names = Counter(profile.name for profile in profiles)
    if any(not profile.scheduler_name for profile in profiles) and (len(profiles) > 1 or "" in names):
        yield "profiles: each profile needs a schedulerName"
    elif len(names) < len(profiles):
        yield f"profiles: duplicate schedulerName {names.most_common(1)[0][0]}"
    for profile in profiles:
        for extension_point in msgspec.structs.fields(Plugins):
            enabled_counts = Counter(
                plugin.name for plugin in getattr(profile.plugins, extension_point.name).enabled
            )
            for name, count in enabled_counts.items():
                if count > 1:
                    yield f"profile {profile.name}: {extension_point.encode_name}: {name} is enabled twice"


def _validate_extenders(extenders: Sequence[ExtenderConfig]) -> Iterator[str]:
    for index, extender in enumerate(extenders):
        problem = extender.problem()
        if problem:
            yield f"extenders[{index}]: {problem}"
    if sum(bool(extender.bind_verb) for extender in extenders) > 1:
        yield "extenders: only one extender can implement bind"
    names = [resource.name for extender in extenders for resource in extender.managed_resources]
    for name in names:
        if names.count(name) > 1:
            yield f"extenders: duplicate extender managed resource name {name}"
        if "/" not in name or name.partition("/")[0].endswith("kubernetes.io"):
            yield f"extenders: managedResources: {name} is an invalid extended resource name"
