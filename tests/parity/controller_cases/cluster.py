"""Runs the controller manager that a suite asks for, and keeps the history of each case's objects."""

import asyncio
import contextlib
import json
import re
from collections import defaultdict
from collections.abc import AsyncIterator
from pathlib import Path

from control_plane.api import resources
from control_plane.api.meta import Object, name_of, uid_of
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from tests.parity import implementations
from tests.parity.api_server import ApiServer, api_server
from tests.parity.controller_cases.suite import Suite
from tests.parity.controllers import cluster as sequences
from tests.parity.implementations import Implementation, running_process
from tests.ports import free_port

_CASE = re.compile(r"case[0-9a-f]{8}")
_SERVER_FLAGS = {"disable-admission-plugins": "ServiceAccount", "enable-priority-and-fairness": "false"}


class CaseCluster(sequences.Cluster):
    def __init__(
        self, implementation: Implementation, server: ApiServer, client: Client, suite: Suite
    ) -> None:
        super().__init__(implementation, server, client)
        self.server = server
        self.is_upstream = implementation.is_upstream
        #: The preferred version of each kind that can be watched.
        self.resources: dict[str, resources.GroupVersionResource] = {}
        #: By namespace, every version of a case's objects, except for repeated Events.
        self.history: dict[str, list[Object]] = defaultdict(list)
        #: By namespace, the ``generateName`` of each generated name.
        self.generated_names: dict[str, dict[str, str]] = defaultdict(dict)
        self.observe = self._record
        self._suite = suite
        self._idle_waiters: list[asyncio.Event] = []

    @staticmethod
    def namespace_of_case(item: Object) -> str:
        subject = item.get("involvedObject") or item["metadata"]
        name = item["spec"]["nodeName"] if item["kind"] == "VolumeAttachment" else subject.get("name", "")
        match = _CASE.match(subject.get("namespace", "")) or _CASE.search(name)
        return match[0] if match else ""

    def _record(self, item: Object) -> None:
        namespace = self.namespace_of_case(item)
        if not namespace or (item["kind"] == "Event" and uid_of(item) in self.objects):
            return
        self.history[namespace].append(item)
        prefix = item["metadata"].get("generateName")
        if prefix and re.fullmatch(r"[b-z2-9]{5}", name_of(item)[len(prefix[:58]) :]):
            self.generated_names[namespace][name_of(item)] = prefix

    async def _attach(self, attachment: Object) -> None:
        """A case writes the status of its VolumeAttachments itself."""

    async def discover(self) -> None:
        groups = json.loads(await self.client.raw("GET", "/apis"))["groups"]
        versions = [(group["name"], entry["version"]) for group in groups for entry in group["versions"]]
        for group, version in (("", "v1"), *versions):
            path = f"/apis/{group}/{version}" if group else "/api/v1"
            for row in json.loads(await self.client.raw("GET", path))["resources"]:
                if "watch" in row["verbs"] and row["kind"] not in self.resources:
                    self.resources[row["kind"]] = resources.GroupVersionResource(
                        group, version, row["name"], row["kind"], row["namespaced"]
                    )

    async def start_controllers(self, **_: object) -> None:
        suite, pki = self._suite, self.server.pki
        files = {
            "ca": pki.ca_file,
            "ca_key": pki.ca_key_file,
            "service_account_key": pki.service_account_key_file,
        }
        names = [*filter(None, suite.controllers.split(",")), "garbagecollector"]
        self._port = free_port()
        certificate, key = pki.issue(sequences._USER, sans=("127.0.0.1",))
        flags = {
            **sequences._FLAGS,
            "controllers": ",".join(dict.fromkeys(names)),
            "kubeconfig": self.server.kubeconfig(sequences._USER),
            "secure-port": self._port,
            "tls-cert-file": certificate,
            "tls-private-key-file": key,
            **{name: value.format(**files) for name, value in suite.flags.items()},
            **(suite.upstream_flags if self.is_upstream else {}),
        }
        command = self._implementation.command("kube-controller-manager")
        command += [f"--{name}={value}" for name, value in flags.items()]
        self._process = self._process_scope.enter_context(running_process(command, self._log))
        await self._wait_for_gc_round_trip()

    async def wait_until_idle(self) -> None:
        """Waits until the watches have caught up and the work queues are empty."""
        self._idle_waiters.append(event := asyncio.Event())
        await event.wait()

    async def serve_idle_waiters(self) -> None:
        """One check serves all the cases that were waiting when it began."""
        while True:
            await asyncio.sleep(0.05)
            waiters, self._idle_waiters = self._idle_waiters, []
            if not waiters:
                continue
            await self._wait_for_gc_round_trip()
            if not await self._queues_are_empty():
                self._idle_waiters += waiters
                continue
            for event in waiters:
                event.set()


@contextlib.asynccontextmanager
async def case_cluster(
    implementation: Implementation, suite: Suite, directory: Path
) -> AsyncIterator[CaseCluster]:
    """Yields a cluster whose controllers the caller starts."""
    flags = {**_SERVER_FLAGS, **suite.server_flags}
    server_implementation = implementation
    if suite.upstream_server_flags is None:
        server_implementation = Implementation("ours", implementations.ROOT)
    elif implementation.is_upstream:
        flags |= suite.upstream_server_flags
    with api_server(server_implementation, directory, flags) as server:
        async with Client(load_kubeconfig(str(server.kubeconfig()))) as client, asyncio.TaskGroup() as group:
            cluster = CaseCluster(implementation, server, client, suite)
            await sequences._create_shared_objects(client)
            await _create_cluster_scoped_fault_policy(client)
            await cluster.discover()
            tasks = [group.create_task(cluster.serve_idle_waiters())]
            for resource in cluster.resources.values():
                version = (await client.list(resource, limit=1)).resource_version
                tasks.append(group.create_task(cluster.watch(resource, version)))
            try:
                yield cluster
            finally:
                cluster.stop_controllers()
                for task in tasks:
                    task.cancel()


async def _create_cluster_scoped_fault_policy(client: Client) -> None:
    """Derives a policy that reads the label from the object itself instead of its namespace."""
    policies, bindings = (
        resources.VALIDATING_ADMISSION_POLICIES,
        resources.VALIDATING_ADMISSION_POLICY_BINDINGS,
    )
    spec = (await client.get(policies, "faults"))["spec"]
    constraints = spec["matchConstraints"]
    constraints["objectSelector"] = constraints.pop("namespaceSelector")
    constraints["resourceRules"][0] |= {"scope": "Cluster", "operations": ["UPDATE", "DELETE"]}
    for validation in spec["validations"]:
        validation["expression"] = validation["expression"].replace("namespaceObject", "oldObject")
    metadata = {"name": "cluster-scoped-faults"}
    await client.create(policies, {"metadata": metadata, "spec": spec})
    binding = {"policyName": metadata["name"], "validationActions": ["Deny"]}
    await client.create(bindings, {"metadata": metadata, "spec": binding})
