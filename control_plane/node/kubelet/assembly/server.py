"""Builds the kubelet's HTTPS server (port 10250)."""

import msgspec

from control_plane.client import rest
from control_plane.component_base import delegated_auth, zpages
from control_plane.component_base.kubelet_configuration import KubeletConfiguration
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import config as kubelet_config
from control_plane.node.kubelet.assembly.base import Base
from control_plane.node.kubelet.assembly.pods import Pods
from control_plane.node.kubelet.assembly.storage import Storage
from control_plane.node.kubelet.server import cadvisor, listener, stats, system_logs


def build_delegated_auth(
    client: rest.Client, config: KubeletConfiguration, clock: Clock
) -> delegated_auth.DelegatedAuth:
    """Builds the delegated authentication and authorization."""
    return delegated_auth.DelegatedAuth(
        client,
        anonymous=config.authentication.anonymous.enabled,
        clock=clock,
        token_ttl=config.authentication.webhook.cache_ttl,
        allowed_ttl=config.authorization.webhook.cache_authorized_ttl,
        denied_ttl=config.authorization.webhook.cache_unauthorized_ttl,
    )


def build_listener(base: Base, storage: Storage, pods: Pods) -> listener.Listener:
    host, workers, options = base.host, base.workers, base.host.options
    config, clock = options.config, host.clock
    authenticator = build_delegated_auth(base.api.client, config, clock) if base.api else None
    # The runtime's choice overrides the file's.
    effective_config = msgspec.structs.replace(config, cgroup_driver=host.cgroup_driver)
    deps = listener.Deps(
        pods=workers.pods,
        find=workers.pod_by_name,
        with_status=pods.status.pod_with_latest_status,
        cache=base.cache,
        runtime=host.runtime,
        stats=stats.StatsProvider(
            host.runtime,
            clock,
            base.cgroups,
            node_name=options.node_name,
            root_dir=options.root_dir,
            pods=workers.active_pods,
            storage=storage.local,
            status=base.cache,
            image_fs=host.image_fs,
            container_fs=host.container_fs,
            claimed=storage.volume_stats.pod_volume_stats,
            system_cgroup=config.system_cgroups,
            runtime_cgroup=options.runtime_cgroups,
        ),
        cadvisor=cadvisor.Cadvisor(
            base.cgroups, base.cache, host.machine, host.container_fs or host.image_fs
        ),
        clock=clock,
        healthy=base.cache.health_error,
        config={"kubeletconfig": kubelet_config.to_configz_object(effective_config)},
        pages=zpages.Pages("kubelet", options.flags, listener.PATHS),
        log_root=config.pod_logs_dir,
        system_logs=system_logs.SystemLogs(
            enabled=config.enable_system_log_handler, queries=config.enable_system_log_query
        ),
    )
    return listener.Listener(deps, authenticator, options, host.addresses)
