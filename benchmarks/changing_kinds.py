"""Whether the API server and the controller manager release the memory of deleted objects.

    python benchmarks/changing_kinds.py [--rounds 200] [--burst 0.3] [--settle 480]

Each round creates a namespace, a new CRD with a validation rule, an admission policy, a hundred objects and
a watch, and deletes all of them. Halfway through, `--burst` adds that share of the realistic data set, with
its pods created by Deployments. It is read in every format, and deleted after the last round. The cluster is
then empty, as it is after a test suite. The figures are each process's RSS.
"""

import argparse
import asyncio
import tempfile
import time
from pathlib import Path

import measure
import private_server
import uvloop

from control_plane.api import meta, resources
from control_plane.api.errors import StatusError
from control_plane.client import config, rest
from tests.component.apiserver.running_server import Client
from tests.support import dataset

_OBJECTS = 25
_PATIENCE = 300.0
_ROUND = 10
_REPLICAS = 20
_FORMATS = (
    "application/json",
    "application/vnd.kubernetes.protobuf",
    "application/json;as=Table;v=v1;g=meta.k8s.io",
)
_DEFINITIONS = resources.GroupVersionResource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", namespaced=False
)
_POLICIES = resources.GroupVersionResource(
    "admissionregistration.k8s.io",
    "v1",
    "validatingadmissionpolicies",
    "ValidatingAdmissionPolicy",
    namespaced=False,
)
_BINDINGS = resources.GroupVersionResource(
    _POLICIES.group,
    "v1",
    "validatingadmissionpolicybindings",
    "ValidatingAdmissionPolicyBinding",
    namespaced=False,
)


def resource_for_round(round_number: int) -> resources.GroupVersionResource:
    """The custom resource kind that only this round uses."""
    return resources.GroupVersionResource(
        f"round{round_number}.example.com", "v1", "things", f"Thing{round_number}"
    )


def build_crd(kind: resources.GroupVersionResource) -> meta.Object:
    """The kind's CRD, with a validation rule and a bounded list."""
    list_schema = {"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 64}}
    spec = {
        "type": "object",
        "properties": {"size": {"type": "integer"}, "names": list_schema},
        "x-kubernetes-validations": [{"rule": "self.names.all(name, name != '') && self.size >= 0"}],
    }
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    return {
        "metadata": {"name": f"{kind.resource}.{kind.group}"},
        "spec": {
            "group": kind.group,
            "scope": "Namespaced",
            "names": {
                "plural": kind.resource,
                "singular": "thing",
                "kind": kind.kind,
                "listKind": f"{kind.kind}List",
            },
            "versions": [{"name": kind.version, "served": True, "storage": True, "schema": schema}],
        },
    }


def build_admission_policy(kind: resources.GroupVersionResource) -> meta.Object:
    """An admission policy that matches every object of the kind."""
    rule = {
        "apiGroups": [kind.group],
        "apiVersions": [kind.version],
        "operations": ["CREATE"],
        "resources": [kind.resource],
    }
    return {
        "metadata": {"name": kind.group},
        "spec": {
            "matchConstraints": {"resourceRules": [rule]},
            "validations": [{"expression": f"object.spec.size < {10**6}"}],
        },
    }


def round_objects(
    kind: resources.GroupVersionResource, number: int
) -> list[tuple[resources.GroupVersionResource, meta.Object]]:
    """One object of each kind that a round creates in its namespace."""
    metadata = {"name": f"n{number}", "labels": {"round": kind.kind.lower()}}
    container = {"name": "c", "image": "example.com/none"}
    return [
        (
            kind,
            {
                "apiVersion": kind.api_version,
                "kind": kind.kind,
                "metadata": metadata,
                "spec": {"size": number, "names": ["a", "b"]},
            },
        ),
        (resources.CONFIG_MAPS, {"metadata": metadata, "data": {"text": "x" * 500}}),
        (resources.SECRETS, {"metadata": metadata, "stringData": {"text": "x" * 500}}),
        (resources.PODS, {"metadata": metadata, "spec": {"containers": [container]}}),
    ]


async def _wait_until_deleted(
    client: rest.Client, resource: resources.GroupVersionResource, name: str
) -> None:
    async with asyncio.timeout(_PATIENCE):
        while True:
            try:
                await client.get(resource, name)
            except StatusError as error:
                if error.code == 404:
                    return
                raise
            await asyncio.sleep(0.05)


async def _wait_until_served(
    client: rest.Client, kind: resources.GroupVersionResource, namespace: str
) -> None:
    async with asyncio.timeout(_PATIENCE):
        while True:
            try:
                await client.list(kind, namespace)
            except StatusError as error:
                if error.code != 404:
                    raise
                await asyncio.sleep(0.05)
            else:
                return


async def _drain_watch(client: rest.Client, kind: resources.GroupVersionResource, version: str) -> None:
    async for _ in client.watch(kind, resource_version=version):
        pass


async def run_round(client: rest.Client, round_number: int) -> None:
    """Run one round: create all objects, then delete them."""
    kind, namespace = resource_for_round(round_number), f"round-{round_number}"
    await client.create(resources.NAMESPACES, {"metadata": {"name": namespace}})
    await client.create(_DEFINITIONS, build_crd(kind))
    await client.create(_POLICIES, build_admission_policy(kind))
    binding = {"policyName": kind.group, "validationActions": ["Deny"]}
    await client.create(_BINDINGS, {"metadata": {"name": kind.group}, "spec": binding})
    await client.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "own"}}, namespace)
    await _wait_until_served(client, kind, namespace)
    watch = asyncio.create_task(
        _drain_watch(client, kind, (await client.list(kind, namespace)).resource_version)
    )
    for number in range(_OBJECTS):
        for resource, obj in round_objects(kind, number):
            if resource is resources.PODS:
                obj["spec"] = {**obj["spec"], "serviceAccountName": "own"}
            await client.create(resource, obj, namespace)
    watch.cancel()
    await asyncio.gather(watch, return_exceptions=True)
    for resource in (_BINDINGS, _POLICIES):
        await client.delete(resource, kind.group)
    await client.delete(resources.NAMESPACES, namespace)
    await _wait_until_deleted(client, resources.NAMESPACES, namespace)
    name = f"{kind.resource}.{kind.group}"
    await client.delete(_DEFINITIONS, name)
    await _wait_until_deleted(client, _DEFINITIONS, name)


def load_and_read_dataset(admin: Client, data: dataset.Dataset) -> None:
    """Loads the data set, and reads it as kubectl and controllers do."""
    pods = list(data.pods())
    deployments = map(_deployment_for_pod, pods[::_REPLICAS])
    dataset.load(admin.post, data.namespaces(), data.helm_secrets(), data.crds(), deployments)
    deadline = time.monotonic() + _PATIENCE
    while admin.get("/api/v1/pods?limit=1").json["metadata"].get("remainingItemCount", 0) < len(pods) - 1:
        assert time.monotonic() < deadline, "the Deployments' pods were not created"
        time.sleep(1)
    for path in ("/api/v1/pods", "/api/v1/secrets", "/apis/apps/v1/deployments"):
        for accept in _FORMATS:
            assert admin.get(path, Accept=accept).status == 200
    for path in ("v2", *(f"v3/{name}" for name in admin.get("/openapi/v3").json["paths"])):
        assert admin.get(f"/openapi/{path}").status == 200


def _deployment_for_pod(pod: meta.Object) -> meta.Object:
    name = pod["metadata"]["labels"]["app.kubernetes.io/name"]
    template = {"metadata": {"labels": {"app": name}}, "spec": {**pod["spec"], "nodeName": ""}}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name, "namespace": pod["metadata"]["namespace"]},
        "spec": {"replicas": _REPLICAS, "selector": {"matchLabels": {"app": name}}, "template": template},
    }


async def _delete_dataset(client: rest.Client, data: dataset.Dataset) -> None:
    crds = [meta.name_of(crd) for crd in data.crds()]
    for resource, names in ((_DEFINITIONS, crds), (resources.NAMESPACES, dataset.NAMESPACES)):
        for name in names:
            await client.delete(resource, name)
        for name in names:
            await _wait_until_deleted(client, resource, name)


async def _run_benchmark(
    client: rest.Client, admin: Client, pids: dict[str, int], options: argparse.Namespace
) -> None:
    report = measure.Report(options.out)

    def report_memory(name: str) -> None:
        report.add(name, **{f"{process}_mib": measure.memory_mib(pid) for process, pid in pids.items()})

    data = dataset.Dataset(scale=options.burst)
    for round_number in range(1, options.rounds + 1):
        await run_round(client, round_number)
        if round_number == 1 or round_number % _ROUND == 0:
            report_memory(f"{round_number} rounds")
        if options.burst and round_number == (options.rounds + 1) // 2:
            await asyncio.to_thread(load_and_read_dataset, admin, data)
            report_memory("burst")
    if options.burst:
        await _delete_dataset(client, data)
    report_memory("all deleted")
    for waited in range(0, options.settle, 60):
        await asyncio.sleep(min(60, options.settle - waited))
        report_memory(f"{min(waited + 60, options.settle)} s later")
    report.write()


def main() -> None:
    """Start everything, run the rounds and shut down."""
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=200)
    parser.add_argument("--burst", type=float, default=0.3, help="scale of the data set; 0 for none")
    parser.add_argument("--settle", type=int, default=480, help="seconds without work at the end")
    options: argparse.Namespace = parser.parse_args()
    options.start, options.workers = "etcd", 0
    from tests.component.controller_manager.manager import Manager

    with (
        private_server.start_server(options) as (server, pids),
        tempfile.TemporaryDirectory(prefix="bench-kinds-") as directory,
    ):
        manager = Manager(server, Path(directory))
        manager.start("--allocate-node-cidrs=false")
        assert manager.process is not None
        pids["controllers"] = manager.process.pid

        async def run_with_client() -> None:
            settings = config.load_kubeconfig(str(server.kubeconfig("bench", "system:masters")))
            async with rest.Client(settings) as client:
                await _run_benchmark(client, server.admin, pids, options)

        try:
            uvloop.run(run_with_client())
        finally:
            manager.stop()


if __name__ == "__main__":
    main()
