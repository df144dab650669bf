"""Takes a batch of scenarios through their stages together, on one kubelet. ``harness`` starts this program.

An outcome maps keys such as ``fault.calls`` to texts. A stage is over when the outcomes are the expected
ones, or else when nothing has changed for longer than any of the kubelet's retry delays.
"""

import asyncio
import dataclasses
import json
import pickle
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

from control_plane.api import meta, resources
from control_plane.client import config, informer, rest
from control_plane.lib.grpc.server import Server
from tests.parity import implementations
from tests.parity.api_server import ApiServer, Pki, api_server
from tests.parity.kubelet import (
    accepted,
    api_features,
    csi_driver,
    image_features,
    kubelet_api,
    node,
    observations,
    pod_features,
    volume_features,
)
from tests.parity.kubelet.probe_servers import ProbeServers
from tests.parity.kubelet.runtime import PodRecord, Runtime
from tests.parity.kubelet.scenarios import NAMESPACE, NODE, PROBE_PORT, Scenario, container

type Outcomes = dict[str, dict[str, str]]
_QUIET_SECONDS = 20
#: A longer wait costs nothing when the expected outcome arrives, and allows for a busy machine.
_QUIET_SECONDS_IF_EXPECTING = 45
_STAGE_SECONDS = 400
_POLL_SECONDS = 1
_OBJECT_RESOURCES = {
    "configmaps": resources.CONFIG_MAPS,
    "secrets": resources.SECRETS,
    "services": resources.SERVICES,
}


class Batch:
    def __init__(
        self,
        scenarios: list[Scenario],
        expected: Outcomes,
        client: rest.Client,
        kubelet: node.Kubelet,
        pki: Pki,
    ) -> None:
        self._scenarios = scenarios
        self._expected = expected
        self._client = client
        self._kubelet = kubelet
        self._pki = pki
        followers = [scenario.follower for scenario in scenarios if scenario.follower]
        self._records = {scenario.pod_name: PodRecord(scenario) for scenario in (*scenarios, *followers)}
        self._probe_servers = ProbeServers(self._records)
        self._runtime = Runtime(self._records, node.ROOT_DIRECTORY)
        self._drivers = [
            csi_driver.CsiDriver(
                self._records, str(node.ROOT_DIRECTORY / "plugins_registry" / f"{name}.sock"), name
            )
            for name in csi_driver.DRIVERS
        ]
        self._claims = informer.Informer(client, resources.PERSISTENT_VOLUME_CLAIMS)
        self._nodes = informer.Informer(client, resources.NODES)
        #: The latest version of each pod, including deleted ones.
        self._pods: dict[str, Any] = {}
        self._deleted: set[str] = set()
        self._events: dict[str, list[Any]] = defaultdict(list)
        self._reported_calls: dict[str, int] = defaultdict(int)
        self.outcomes: Outcomes = {scenario.name: {} for scenario in scenarios}

    async def run(self) -> None:
        await self._start_services()
        await self._start_kubelet()
        await self._advertise_scarce_resources()
        await self._create_pods()
        await self._settle("start", self._scenarios)

        await self._inject(self._select(restart=("no", "after")))
        await self._settle("fault", self._select(restart=("no", "after")))
        await self._send_requests()
        await self._delete(self._select(restart=("no",)))
        await self._settle("deletion", self._select(restart=("no",)))

        await self._kubelet.stop()
        await self._inject(self._select(restart=("during",)))
        await self._start_kubelet()
        await self._settle("restart", self._select(restart=("after", "during")))
        watched = self._select(restart=("after", "during"), deletion=("graceful", "forced"))
        await self._delete(watched)
        await self._settle("deletion", watched)

        await self._kubelet.stop()
        await self._delete(self._select(deletion=("missed", "orphaned")))
        await self._start_kubelet()
        await self._settle("deletion", self._select(deletion=("missed", "orphaned")))
        await self._probe_servers.stop()

    def _select(self, **choices: tuple[str, ...]) -> list[Scenario]:
        return [
            scenario
            for scenario in self._scenarios
            if all(getattr(scenario, dimension) in values for dimension, values in choices.items())
        ]

    # ---- setup

    async def _start_services(self) -> None:
        await Server(self._runtime.methods()).start(node.RUNTIME_SOCKET)
        for driver in self._drivers:
            await Server(driver.methods()).start(driver.socket)
        await self._probe_servers.start()
        for account in ({"metadata": {"name": "default"}}, image_features.SERVICE_ACCOUNT):
            await self._client.create(resources.SERVICE_ACCOUNTS, account, NAMESPACE)
        await self._client.create(resources.RUNTIME_CLASSES, api_features.RUNTIME_CLASS)
        for name, (spec, _) in csi_driver.DRIVERS.items():
            await self._client.create(resources.CSI_DRIVERS, {"metadata": {"name": name}, "spec": spec})
        await self._client.create(resources.STORAGE_CLASSES, volume_features.STORAGE_CLASS)
        await self._client.create(resources.SECRETS, volume_features.SECRET, NAMESPACE)
        for resource, body in pod_features.OBJECTS.items():
            await self._client.create(_OBJECT_RESOURCES[resource], body, NAMESPACE)
        pods, events = (informer.Informer(self._client, kind) for kind in (resources.PODS, resources.EVENTS))
        pods.on_change(lambda pod: self._pods.update({meta.name_of(pod): pod}))
        pods.add_handler(on_delete=lambda pod: self._deleted.add(meta.name_of(pod)))
        events.add_handler(on_add=lambda event: self._events[event["involvedObject"]["name"]].append(event))
        self._watches = [
            asyncio.create_task(source.run()) for source in (pods, events, self._claims, self._nodes)
        ]

    async def _advertise_scarce_resources(self) -> None:
        amounts = {
            api_features.SCARCE_RESOURCE.format(scenario.name): "1"
            for scenario in self._scenarios
            if scenario.name.startswith("scarce")
        }
        if amounts:
            patch = {"status": {"capacity": amounts}}
            await self._client.patch(resources.NODES, NODE, patch, subresource="status")
            await self._until(
                lambda: amounts.keys() <= self._nodes.lister.get(NODE)["status"]["allocatable"].keys()
            )

    async def _start_kubelet(self) -> None:
        """Starts the kubelet, and waits until it runs a new pod, so that it has also seen the older ones."""
        for driver in self._drivers:
            driver.registered = False
        await self._kubelet.start()
        await self._until(lambda: all(driver.registered for driver in self._drivers))
        marker = Scenario(f"marker-{len(self._records)}", {"containers": [container()]})
        self._records[marker.name] = PodRecord(marker)
        await self._create_pod(marker)
        await self._until(lambda: self._is_running(marker))

    def _is_running(self, scenario: Scenario) -> bool:
        return self._pods.get(scenario.pod_name, {}).get("status", {}).get("phase") == "Running"

    async def _until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(_STAGE_SECONDS):
            while not condition():
                self._kubelet.assert_running()
                await asyncio.sleep(0.1)

    # ---- what happens to the pods

    async def _create_pods(self) -> None:
        for scenario in self._scenarios:
            if scenario.volume is not None:
                await volume_features.create_volume(self._client, scenario)
        for scenario in self._scenarios:
            await self._create_pod(scenario)
        for scenario in self._scenarios:
            if ephemeral := scenario.spec.get("ephemeralContainers"):
                await self._until(lambda scenario=scenario: self._is_running(scenario))
                await self._patch(
                    scenario, {"spec": {"ephemeralContainers": ephemeral}}, "ephemeralcontainers"
                )

    async def _create_pod(self, scenario: Scenario) -> None:
        for number, secret in enumerate(scenario.secrets):
            body = {"metadata": {"name": f"{scenario.name}-{number}"}, **secret}
            await self._client.create(resources.SECRETS, body, NAMESPACE)
        spec = {key: value for key, value in scenario.spec.items() if key != "ephemeralContainers"}
        metadata = {"name": scenario.name, "namespace": NAMESPACE, **scenario.metadata}
        spec |= {"nodeName": NODE, "automountServiceAccountToken": False}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
        if scenario.from_url:
            self._probe_servers.manifests[scenario.name] = pod
        elif scenario.static:
            (node.MANIFESTS / ".new").write_text(json.dumps(pod))
            (node.MANIFESTS / ".new").rename(node.MANIFESTS / scenario.name)
        else:
            await self._client.create(resources.PODS, pod)

    async def _patch(self, scenario: Scenario, patch: object, subresource: str = "") -> None:
        await self._client.patch(
            resources.PODS,
            scenario.pod_name,
            patch,
            NAMESPACE,
            patch_type=rest.STRATEGIC,
            subresource=subresource,
        )

    async def _inject(self, scenarios: list[Scenario]) -> None:
        for scenario in scenarios:
            self._runtime.inject(self._records[scenario.pod_name])
            if scenario.storage and scenario.storage.expanded == "fault":
                await volume_features.expand_volume(self._client, scenario.name)
                # Kubelets look at a PVC when they sync its pod.
                await self._patch(scenario, {"metadata": {"annotations": {"expanded": "true"}}})
            if scenario.update and scenario.static:
                await self._create_pod(dataclasses.replace(scenario, spec=scenario.update[1]))
            elif scenario.update:
                await self._patch(scenario, scenario.update[1], scenario.update[0])
            if scenario.follower:
                await self._create_pod(scenario.follower)
            if scenario.fault == "deadline":
                await self._patch(scenario, {"spec": {"activeDeadlineSeconds": 1}})
            if (
                scenario.fault == "not-ready"
            ):  # The node lifecycle controller does this to an unreachable node.
                await self._patch(
                    scenario, {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}, "status"
                )

    async def _send_requests(self) -> None:
        for scenario in self._scenarios:
            for line in scenario.requests:
                response = await kubelet_api.send(self._pki, line)
                self.outcomes[scenario.name][f"response.{line}"] = observations.mask_variable_parts(response)

    async def _delete(self, scenarios: list[Scenario]) -> None:
        for scenario in scenarios:
            self._records[scenario.pod_name].may_stop.set()
            if scenario.from_url:
                del self._probe_servers.manifests[scenario.name]
            elif scenario.static:
                (node.MANIFESTS / scenario.name).unlink()
            else:
                grace = 0 if scenario.deletion in ("forced", "orphaned") else None
                await self._client.delete(
                    resources.PODS, scenario.name, NAMESPACE, grace_period_seconds=grace
                )

    # ---- outcomes

    def _observe(self, stage: str, scenario: Scenario) -> dict[str, str]:
        name = scenario.pod_name
        record = self._records[name]
        observed = {
            "calls": observations.format_calls(record, self._reported_calls[name]),
            "events": observations.format_event_reasons(record, self._events[name]),
        }
        if stage == "deletion":
            observed["exists"] = str(name not in self._deleted)
        # A pod that is removed at once gets no final status.
        if stage != "deletion" or not (scenario.static or scenario.deletion in ("forced", "orphaned")):
            observed |= observations.normalized_pod_status(record, self._pods.get(name, {}))
        if stage == "start" and scenario.compares_config:
            observed |= observations.normalized_runtime_config(record)
        if scenario.storage is not None:
            claim, node_object = self._claims.lister.get(name, NAMESPACE), self._nodes.lister.get(NODE)
            observed |= observations.normalized_volume(record, claim or {}, node_object or {})
        if scenario.compares_messages:
            observed |= observations.format_warnings(self._events[name])
        if stage == "start":
            observed["requests"] = observations.mask_variable_parts("\n".join(sorted(record.http_requests)))
        outcome = {f"{stage}.{key}": text for key, text in observed.items() if text}
        if stage == "fault" and scenario.follower:
            follower = self._observe(stage, scenario.follower)
            outcome |= {key.replace(".", ".follower.", 1): text for key, text in follower.items()}
        return {
            key: text for key, text in outcome.items() if not any(part in key for part in scenario.ignored)
        }

    def _is_expected(self, stage: str, scenario: Scenario, observed: dict[str, str]) -> bool:
        if scenario.name not in self._expected:
            return False
        expected = {
            key: text for key, text in self._expected[scenario.name].items() if key.startswith(f"{stage}.")
        }
        return not accepted.unexplained_differences(scenario, expected, observed)

    async def _settle(self, stage: str, scenarios: list[Scenario]) -> None:
        quiet_seconds = _QUIET_SECONDS_IF_EXPECTING if self._expected else _QUIET_SECONDS
        started = changed = time.monotonic()
        latest: list[dict[str, str]] = []
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            self._kubelet.assert_running()
            now, previous, latest = (
                time.monotonic(),
                latest,
                [self._observe(stage, item) for item in scenarios],
            )
            if latest != previous:
                changed = now
            elif all(map(self._is_expected, [stage] * len(latest), scenarios, latest)):
                break
            if now - changed > quiet_seconds or now - started > _STAGE_SECONDS:
                break
        print(f"{stage}: {len(scenarios)} scenarios after {now - started:.0f} s", flush=True)
        for scenario, observed in zip(scenarios, latest, strict=True):
            self.outcomes[scenario.name] |= observed
            self._reported_calls[scenario.pod_name] = len(self._records[scenario.pod_name].calls)


async def _run_batch(directory: Path, server: ApiServer) -> Outcomes:
    implementation, scenarios, expected = pickle.loads((directory / "input.pickle").read_bytes())
    async with rest.Client(config.load_kubeconfig(str(server.kubeconfig()))) as client:
        settings = {
            "authentication": {"x509": {"clientCAFile": str(server.pki.ca_file)}},
            "staticPodURL": f"http://127.0.0.1:{PROBE_PORT}/manifests",
            "httpCheckFrequency": "1s",
            "containerLogMaxSize": "10Ki",
            "containerLogMonitorInterval": "3s",
        }
        flags = image_features.install_plugins()
        kubelet = node.Kubelet(implementation, server, directory, settings=settings, flags=flags)
        batch = Batch(scenarios, expected, client, kubelet, server.pki)
        await batch.run()
        return batch.outcomes


def main(directory: Path) -> None:
    """Runs the batch. When this process exits, the kernel kills the others in its PID namespace."""
    node.prepare_machine()
    with api_server(implementations.Implementation("ours", implementations.ROOT), directory) as server:
        outcomes = asyncio.run(_run_batch(directory, server))
    (directory / "outcomes.json").write_text(json.dumps(outcomes))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
