"""Assembles the API server, the controllers and the scheduler of the private copy.

They share one event loop and connect in-process. Each controller acts under its own service account, so the
cluster's RBAC rules and admission policies apply to it.
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from control_plane.apiserver.app import ApiServer
from control_plane.apiserver.server import options as apiserver_options
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.component_base.flags import FlagSet, Values
from control_plane.controller_manager import controllers
from control_plane.controller_manager import options as controller_options
from control_plane.controller_manager.context import ControllerContext
from control_plane.dev import credentials
from control_plane.dev.rehearsal import activity, datastore
from control_plane.lib import rehearsal_protocol as protocol
from control_plane.lib.clock import Clock, FakeClock
from control_plane.lib.tls.peer_certificate import PeerCertificate
from control_plane.scheduler import app as scheduler
from control_plane.scheduler import config as scheduler_config

_API_SERVER_FLAGS: Final = (
    *("allow-privileged", "default-not-ready-toleration-seconds", "default-unreachable-toleration-seconds"),
    *("feature-gates", "runtime-config", "service-cluster-ip-range", "service-node-port-range"),
)
"""The cluster's flags that apply to the copy. The others configure its connections, files and limits."""
_EXTERNAL_ADMISSION: Final = (
    *("MutatingAdmissionWebhook", "ValidatingAdmissionWebhook", "ImagePolicyWebhook", "EventRateLimit"),
)
"""Admission plugins that need a server or a configuration file."""
_HPA_CONTROLLER: Final = "horizontal-pod-autoscaler-controller"
_BEFORE_ANY_SCHEDULE: Final = datetime(1970, 1, 2, tzinfo=UTC)
_NO_HEARTBEATS_NEEDED: Final = "8760h"

type Runner = Callable[[], Awaitable[None]]


class ClusterCopy:
    """The components. ``directory`` gets their throwaway certificates, and nothing secret of the cluster.

    Raises: UsageError for an invalid flag.
    """

    def __init__(self, request: protocol.Request, directory: Path) -> None:
        self._rehearsal_request = request
        self._ca = credentials.CertificateAuthority(directory)
        self._token_key = credentials.ensure_token_key(directory)
        self.backend = datastore.MemoryBackend()
        self.activity_tracker = activity.Activity()
        # One end of a socket pair stands in for the port, so that no other process can connect.
        self._sockets = socket.socketpair()
        self.api_server = ApiServer(
            apiserver_options.check(self._api_server_flags()),
            first=True,
            listening=self._sockets[0],
            backend=self.backend,
        )
        self._controller_flags = self._controller_manager_flags(directory)
        self._scheduler_config = self._scheduler_settings(directory)

    def create_recording_client(self, actor: str, user: str, *groups: str) -> activity.RecordingClient:
        certificate, _ = self._ca.issue_certificate(user, *groups)
        peer = PeerCertificate(ssl.PEM_cert_to_DER_cert(certificate.decode()))

        def dial_in_process(connection: asyncio.Protocol) -> None:
            self.api_server.http_server.connect(connection, peer)

        return activity.RecordingClient(actor, self.activity_tracker, dial_in_process)

    def admin_client(self) -> activity.RecordingClient:
        return self.create_recording_client("", "kubeforge-rehearsal", "system:masters")

    def _api_server_flags(self) -> Values:
        cluster_flags = self._rehearsal_request.flags.get("kube-apiserver", {})
        serving_key_pair = self._ca.write_key_pair("apiserver", server=())
        enabled_plugins = cluster_flags.get("enable-admission-plugins", "").split(",")
        disabled_plugins = [
            *cluster_flags.get("disable-admission-plugins", "").split(","),
            *_EXTERNAL_ADMISSION,
        ]
        flags: dict[str, object] = {
            "allow-privileged": "true",
            **{name: cluster_flags[name] for name in _API_SERVER_FLAGS if name in cluster_flags},
            "enable-admission-plugins": ",".join(
                name for name in enabled_plugins if name and name not in disabled_plugins
            ),
            "disable-admission-plugins": ",".join(filter(None, disabled_plugins)),
            "advertise-address": "127.0.0.1",
            "authorization-mode": "Node,RBAC",
            "bind-address": "127.0.0.1",
            "client-ca-file": self._ca.key_pair_files.certificate,
            "datastore": "sqlite:///unused",
            "enable-priority-and-fairness": "false",
            "endpoint-reconciler-type": "none",
            "max-mutating-requests-inflight": 10_000,
            "max-requests-inflight": 10_000,
            "request-timeout": f"{activity.REQUEST_SECONDS:.0f}s",
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-key-file": self._token_key,
            "service-account-signing-key-file": self._token_key,
            "tls-cert-file": serving_key_pair.certificate,
            "tls-private-key-file": serving_key_pair.key,
        }
        return _parse_flags(apiserver_options.FLAG_SET, flags)

    def _controller_manager_flags(self, directory: Path) -> Values:
        (directory / "root-ca.crt").write_bytes(self._rehearsal_request.root_ca)
        cluster_flags = self._rehearsal_request.flags.get("kube-controller-manager", {})
        flags = {
            **{
                name: text
                for name, text in cluster_flags.items()
                if not name.endswith(("-file", "kubeconfig"))
            },
            "cluster-signing-cert-file": self._ca.key_pair_files.certificate,
            "cluster-signing-key-file": self._ca.key_pair_files.key,
            "node-monitor-grace-period": _NO_HEARTBEATS_NEEDED,
            "node-startup-grace-period": _NO_HEARTBEATS_NEEDED,
            "root-ca-file": directory / "root-ca.crt",
            "service-account-private-key-file": self._token_key,
        }
        return _parse_flags(controller_options.FLAG_SET, flags)

    def _scheduler_settings(self, directory: Path) -> scheduler_config.Settings | None:
        if self._rehearsal_request.scheduler_config is None:
            return None
        config = {
            **self._rehearsal_request.scheduler_config,
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": "unused"},
        }
        (directory / "scheduler.json").write_bytes(msgspec.json.encode(config))
        gates = self._rehearsal_request.flags.get("kube-scheduler", {}).get("feature-gates", "")
        flags = {"config": directory / "scheduler.json", "feature-gates": gates}
        return scheduler_config.settings_from_flags(_parse_flags(scheduler_config.FLAG_SET, flags))

    def build_controllers(self, informers: SharedInformerFactory, clock: Clock) -> list[Runner]:
        """Builds the controllers and the scheduler. The controllers' Events are not sent."""
        options = controller_options.options_from_flags(self._controller_flags)
        selection = (*controller_options.selected_controllers(self._controller_flags), f"-{_HPA_CONTROLLER}")
        runners: list[Runner] = []
        for name, entry in controllers.CONTROLLERS.items():
            if not controllers.is_enabled(name, selection) or controllers.cannot_start_reason(name, options):
                continue
            if entry.account and options.use_service_account_credentials:
                groups = ("system:serviceaccounts", "system:serviceaccounts:kube-system")
                client = self.create_recording_client(
                    name, f"system:serviceaccount:kube-system:{entry.account}", *groups
                )
            else:
                client = self.create_recording_client(name, "kubeforge-rehearsal", "system:masters")
            # A CronJob that is due would start under any controller manager, so none is due in the copy.
            controller_clock = FakeClock(_BEFORE_ANY_SCHEDULE) if name == "cronjob-controller" else clock
            runners.append(entry.build(ControllerContext(client, informers, controller_clock, options)))
        if (settings := self._scheduler_config) is not None:
            scheduler_client = self.create_recording_client("kube-scheduler", "system:kube-scheduler")
            recorder = EventRecorder(scheduler_client, next(iter(settings.profiles)))
            runners.append(lambda: scheduler.run_scheduler(scheduler_client, settings, recorder, clock))
        return runners


def _parse_flags(flag_set: FlagSet, flags: Mapping[str, object]) -> Values:
    return flag_set.parse([f"--{name}={text}" for name, text in flags.items() if text != ""])
