"""The entry points of the cluster components' commands."""

import functools
import gc
import importlib
import os
import sys
from typing import Any
lazy from importlib import metadata

lazy from control_plane.lib.metrics import core_import


def _runs_only_our_code(program: str) -> bool:
    """Whether the process is one of our start scripts, and will load no scheduler plugin."""
    if os.path.basename(sys.argv[0]) != program:
        return False
    if program != "kube-scheduler":
        return True
    has_flag = any(argument.lstrip("-").partition("=")[0] == "plugins" for argument in sys.argv[1:])
    return not has_flag and not metadata.entry_points(group="kubeforge.scheduler")


def _skip_unused_imports() -> None:
    """Leaves out prometheus_client's HTTP servers and clients."""
    core_import.import_without_http()


def _import_native_protobuf() -> None:
    """Defers protobuf's implementation in Python, which takes 1 MiB and is imported even if it is unused."""
    mode = sys.get_lazy_imports()
    sys.set_lazy_imports_filter(lambda importer, name, fromlist: fromlist == ("python_message",))
    sys.set_lazy_imports("all")
    try:
        importlib.import_module("google.protobuf.internal.builder")
    finally:
        sys.set_lazy_imports(mode)
        sys.set_lazy_imports_filter(None)


def _run_component(program: str, package: str) -> Any:
    gc.disable()  # Imports create little garbage, and collecting would take a sixth of their time.
    try:
        if _runs_only_our_code(program):
            _skip_unused_imports()
            if program in ("kubelet", "node-storage"):
                _import_native_protobuf()
        module = importlib.import_module(f"control_plane.{package}.__main__")
    finally:
        gc.freeze()
        gc.enable()
    return module.main()


cloud_controller_manager = functools.partial(
    _run_component, "cloud-controller-manager", "cloud_controller_manager"
)
cloud_credential_provider = functools.partial(
    _run_component, "cloud-credential-provider", "node.cloud_credentials"
)
cluster_backup = functools.partial(_run_component, "cluster-backup", "services.backup")
cluster_dns = functools.partial(_run_component, "cluster-dns", "services.cluster_dns")
companion_controllers = functools.partial(
    _run_component, "companion-controllers", "controller_manager.companion"
)
gateway = functools.partial(_run_component, "gateway", "node.gateway")
kube_apiserver = functools.partial(_run_component, "kube-apiserver", "apiserver")
kube_controller_manager = functools.partial(_run_component, "kube-controller-manager", "controller_manager")
kube_network = functools.partial(_run_component, "kube-network", "node.network")
kube_proxy = functools.partial(_run_component, "kube-proxy", "node.kube_proxy")
kube_scheduler = functools.partial(_run_component, "kube-scheduler", "scheduler")
kubelet = functools.partial(_run_component, "kubelet", "node.kubelet")
log_shipper = functools.partial(_run_component, "log-shipper", "node.log_shipper")
metrics_relay = functools.partial(_run_component, "metrics-relay", "node.metrics_relay")
metrics_server = functools.partial(_run_component, "metrics-server", "services.metrics_server")
node_storage = functools.partial(_run_component, "node-storage", "node.storage")
volume_backup = functools.partial(_run_component, "volume-backup", "node.storage.backup")
volume_store = functools.partial(_run_component, "volume-store", "services.volume_store")
