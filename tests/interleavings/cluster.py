"""Starts the API server and the components in this process.

This file and `connection.py` are all that depends on how the product is assembled.
"""

import asyncio
import functools
import sqlite3
import ssl
from collections.abc import Callable
from pathlib import Path

import msgspec

import control_plane.scheduler.scheduler  # noqa: F401 - imported late otherwise, which would cost each case
from control_plane.api.resources import NODES
from control_plane.apiserver.app import ApiServer
from control_plane.apiserver.server import listener
from control_plane.apiserver.server import options as server_options
from control_plane.apiserver.storage.sqlite import SQLiteBackend
from control_plane.client.config import ClientConfig
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.controller_manager import app as controller_manager
from control_plane.controller_manager import options as controller_options
from control_plane.dev import credentials
from control_plane.dev.simulation import fleet, nodes, volumes
from control_plane.lib.clock import RealClock
from control_plane.lib.tls.peer_certificate import PeerCertificate
from control_plane.node.kubelet.node.status_updater import NodeStatusUpdater
from control_plane.scheduler import app as scheduler
from control_plane.scheduler import config as scheduler_config
from tests.interleavings.history import History

SCHEDULER, PROVISIONER = "scheduler", "provisioner"
#: The kubelets of all nodes. Only the second kind renews its Leases often enough to keep its nodes ready.
KUBELETS, KUBELETS_WITH_HEARTBEATS = "kubelets", "kubelets-with-heartbeats"
NODE_STATUS = "node-status"
_SERVICE_NETWORK = "10.96.0.0/16"
_GATES = {"feature-gates": "GenericWorkload=true"}


class _Datastore(SQLiteBackend):
    """Reports each write to the history."""

    def __init__(self, path: Path, history: History) -> None:
        super().__init__(path, synchronous="OFF")
        self._history = history

    async def start(self):
        # A database in memory is copied by `fork`.
        connect = sqlite3.connect
        sqlite3.connect = lambda _, **options: connect(":memory:", **options)
        try:
            await super().start()
        finally:
            sqlite3.connect = connect

    def _deliver_results(self, group, events, revision):
        for event in events:
            if event.deleted or event.value.startswith(b"{"):
                self._history.record(event.key, None if event.deleted else msgspec.json.decode(event.value))
        super()._deliver_results(group, events, revision)


class Cluster:
    """The API server. `before_validation` is awaited in the admission of each write."""

    def __init__(self, directory: Path) -> None:
        self.history = History()
        self.before_validation: Callable | None = None
        self._directory = directory
        self._ca = credentials.CertificateAuthority(directory / "pki")
        self._token_key = credentials.ensure_token_key(directory / "pki")
        self._certificates = {
            user: PeerCertificate(
                ssl.PEM_cert_to_DER_cert(self._ca.issue_certificate(user, "system:masters")[0].decode())
            )
            for user in ("subject", "other")
        }

    async def start(self) -> None:
        serving = self._ca.write_key_pair("apiserver", server=("127.0.0.1",))
        flags = {
            "bind-address": "127.0.0.1",
            "advertise-address": "192.0.2.1",
            "datastore": f"sqlite://{self._directory}/state.db",
            "storage-media-type": "application/json",
            "tls-cert-file": serving.certificate,
            "tls-private-key-file": serving.key,
            "client-ca-file": self._ca.key_pair_files.certificate,
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-signing-key-file": self._token_key,
            "service-account-key-file": self._token_key,
            "authorization-mode": "AlwaysAllow",
            "service-cluster-ip-range": _SERVICE_NETWORK,
            "endpoint-reconciler-type": "none",
            "enable-priority-and-fairness": "false",
            "runtime-config": "scheduling.k8s.io/v1beta1=true",
            # With these, every scenario would need the controllers that they wait for.
            "disable-admission-plugins": "ServiceAccount,TaintNodesByCondition",
        }
        self._api = api = ApiServer(
            server_options.check(server_options.FLAG_SET.parse(_arguments(flags | _GATES))),
            first=True,
            listening=listener.bind("127.0.0.1", 0),
            backend=_Datastore(self._directory / "state.db", self.history),
        )
        validate = api.admission_chain.validate

        async def validate_after_hook(attributes):
            if self.before_validation is not None:
                await self.before_validation(attributes.context.user.name)
            await validate(attributes)

        api.admission_chain.validate = validate_after_hook
        self._task = asyncio.create_task(api.run(asyncio.Event()))
        await api.serving_event.wait()
        await api.post_start_hooks.all_finished_event.wait()

    def connect(self, client_class: Callable[..., Client], user: str = "other") -> Client:
        def dial(protocol: asyncio.Protocol) -> None:
            self._api.http_server.connect(protocol, self._certificates[user])

        return client_class(ClientConfig(server="https://127.0.0.1"), user, dial=dial)

    async def run(self, names: tuple[str, ...], flags: dict[str, str], client: Client) -> None:
        """Runs components until cancelled. The controllers share their informers, as in their process."""
        programs = {
            SCHEDULER: _run_scheduler,
            PROVISIONER: functools.partial(_run_simulation, volumes.Provisioner),
            KUBELETS: functools.partial(_run_simulation, functools.partial(fleet.Fleet, lease_seconds=10**6)),
            KUBELETS_WITH_HEARTBEATS: functools.partial(_run_simulation, fleet.Fleet),
            NODE_STATUS: _run_node_status,
        }
        async with asyncio.TaskGroup() as group:
            if controllers := tuple(name for name in names if name not in programs):
                group.create_task(self._run_controllers(controllers, flags, client))
            for name in names:
                if name in programs:
                    group.create_task(programs[name](client))

    async def _run_controllers(self, names: tuple[str, ...], flags: dict[str, str], client: Client) -> None:
        ca = self._ca.key_pair_files
        defaults = {
            "controllers": ",".join(names),
            "cluster-cidr": "10.128.0.0/16",
            "allocate-node-cidrs": "true",
            "service-cluster-ip-range": _SERVICE_NETWORK,
            "root-ca-file": ca.certificate,
            "cluster-signing-cert-file": ca.certificate,
            "cluster-signing-key-file": ca.key,
            "service-account-private-key-file": self._token_key,
        }
        values = controller_options.FLAG_SET.parse(_arguments(defaults | _GATES | flags))
        await controller_manager.run_controllers(
            client,
            controller_options.selected_controllers(values),
            controller_options.options_from_flags(values),
        )


def _arguments(flags: dict) -> list[str]:
    return [f"--{name}={value}" for name, value in flags.items()]


async def _run_scheduler(client: Client) -> None:
    values = scheduler_config.FLAG_SET.parse(_arguments({"kubeconfig": "unused", **_GATES}))
    settings = scheduler_config.settings_from_flags(values)
    recorder = EventRecorder(client, "default-scheduler")
    await asyncio.gather(recorder.run(), scheduler.run_scheduler(client, settings, recorder))


async def _run_simulation(build: Callable, client: Client) -> None:
    informers = SharedInformerFactory(client)
    await asyncio.gather(build(client, informers, RealClock()).run(), informers.run())


async def _run_node_status(client: Client) -> None:
    """The part of a real kubelet that registers the Node `a` and reports its status."""
    clock = RealClock()

    async def read_machine(conditions):
        return nodes.node_status_input("a", "10.112.0.1", {}, 10250, clock.now(), conditions)

    updater = NodeStatusUpdater(
        client,
        clock,
        name="a",
        compute=read_machine,
        labels={},
        taints=(),
        register=True,
        update_seconds=10,
        report_seconds=300,
        provided_ips=(),
        changed=asyncio.Event(),
        on_registered=lambda _: None,
        record=lambda *_: None,
    )
    informers = SharedInformerFactory(client)
    informers.informer(NODES, field_selector="metadata.name=a").add_handler(
        on_add=updater.on_add, on_update=updater.on_update, on_delete=updater.on_delete
    )
    await asyncio.gather(updater.run(), informers.run())
