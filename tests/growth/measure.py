"""Feeds grown objects to the services, and prints each case whose cost grows too fast.

``test_growth`` starts it as PID 1 of new namespaces, with a directory that has the cases in cases.json, and
the name of a meter.
"""

import contextlib
import copy
import itertools
import json
import math
import re
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import dns.exception
import dns.message
import dns.query

from tests.growth import cases, examples, extremes, fields
from tests.growth.cluster import Cluster, Service, running_cluster
from tests.parity.kubelet.scenarios import NODE, NODE_IP
from tests.support.waiting import eventually

#: Ten times the items may cost this many times the work, plus the meter's noise.
WORK_FACTOR = 12
#: A periodic resync or a busy host adds work to a run, so the cheapest of up to this many runs counts.
WORK_SAMPLES = 4
#: A service may grow by this many times the JSON of the objects, plus these bytes. A ratio between two runs
#: would mean nothing, because the second one reuses the memory that the first one has freed.
MEMORY_FACTOR, MEMORY_NOISE = 100, 48 << 20
_ALWAYS = ("ServiceAccount", "ConfigMap", "Secret", "Pod", "Service", "NetworkPolicy", "Ingress")
_ALSO_NEEDS = {
    "HTTPRoute": "Gateway",
    "GRPCRoute": "Gateway",
    "Gateway": "HTTPRoute",
    "HorizontalPodAutoscaler": "Deployment",
}
_SIZES = (1000, 500, 255, 100, 64, 32, 20, 16, 8, 4, 3, 2, 1)
_MERGE = {"Content-Type": "application/merge-patch+json"}
_numbers = itertools.count()


@dataclass(frozen=True)
class Meter:
    """A measure of a service's work."""

    read: Callable[[Service], float]
    unit: str
    noise: float
    #: A stall of the event loop with this much CPU time is a problem.
    stall_seconds: float


#: Calls do not depend on the machine's speed. Only CPU time shows the work inside built-in functions.
METERS = {
    "calls": Meter(Service.calls, "calls", noise=1_000_000, stall_seconds=math.inf),
    "cpu": Meter(Service.cpu_seconds, "s of CPU", noise=0.3, stall_seconds=1.0),
}


@dataclass
class Cost:
    work: dict[str, float]
    problems: list[str] = field(default_factory=list)


def _collection(obj: dict, namespace: str) -> str:
    plural = re.sub("ys$", "ies", re.sub("sss$", "sses", obj["kind"].lower() + "s")).replace(
        "ewaies", "eways"
    )
    prefix = "/api/v1" if obj["apiVersion"] == "v1" else f"/apis/{obj['apiVersion']}"
    return f"{prefix}/namespaces/{namespace}/{plural.replace('endpointss', 'endpoints')}"


class Tenant:
    def __init__(self, cluster: Cluster, meter: Meter) -> None:
        self._cluster, self._admin, self._meter = cluster, cluster.admin, meter
        self._node_uid = self._admin.get(f"/api/v1/nodes/{NODE}").json()["metadata"]["uid"]
        self._accepted: dict[str, int] = {}
        self._scratch = self._new_namespace()
        self._post(fields.grow("ServiceAccount", {}), self._scratch).raise_for_status()

    def _new_namespace(self) -> str:
        name = f"tenant-{next(_numbers)}"
        self._admin.post("/api/v1/namespaces", json={"metadata": {"name": name}}).raise_for_status()
        account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
        eventually(lambda: self._admin.get(account).is_success, account)
        return name

    def _post(self, obj: dict, namespace: str, query: str = ""):
        spec = obj.get("spec") or {}
        if obj["kind"] == "Pod":
            obj = {**obj, "spec": {**spec, "ephemeralContainers": None}}
        if query:
            obj = {**obj, "metadata": {**obj["metadata"], "name": "trial"}}
        text = json.dumps(obj).replace("NODE_UID", self._node_uid)
        path = _collection(obj, namespace)
        response = self._admin.post(path + query, content=text, headers={"Content-Type": "application/json"})
        if response.is_success and not query and spec.get("ephemeralContainers"):
            patch = {"spec": {"ephemeralContainers": spec["ephemeralContainers"]}}
            return self._admin.patch(
                f"{path}/{obj['metadata']['name']}/ephemeralcontainers", json=patch, headers=_MERGE
            )
        return response

    def largest_accepted(self, path: str, wanted: int) -> int:
        """How many of ``wanted`` items the API server accepts. It must accept at least two."""
        if fields.forms()[path] == "template":
            for other in fields.growable():
                if other.startswith("Pod.spec."):
                    self.largest_accepted(other, cases.ALONE // fields.TEMPLATE_SHARE)
        known = examples.largest_accepted.get(path)
        for size in (wanted, *(size for size in _SIZES if size < wanted)) if known is None else ():
            if size <= self._accepted.get(path, 0):
                return size
            response = self._post(
                fields.grow(fields.kind_of(path), {path: size}), self._scratch, "?dryRun=All"
            )
            if response.is_success:
                self._accepted[path] = size
                if size < wanted:
                    examples.largest_accepted[path] = size
                return size
            assert size > 2, f"{path} needs an entry in examples.py: {response.text[:600]}"
        return min(known, wanted)

    def objects(self, sizes: dict[str, int]) -> list[dict]:
        """The example objects. One pod runs, and one with all grown fields goes through the scheduler."""
        kinds = {*_ALWAYS, *map(fields.kind_of, sizes)}
        kinds |= {_ALSO_NEEDS[kind] for kind in kinds & _ALSO_NEEDS.keys()}
        runnable = {
            path: min(
                [size, *(limit for rule, limit in examples.KUBELET_LIMITS.items() if re.search(rule, path))]
            )
            for path, size in sizes.items()
            if not re.search(examples.BLOCKING, path)
        }
        objects = [
            fields.grow(kind, runnable if kind in ("Pod", "ServiceAccount") else sizes)
            for kind in examples.OBJECTS
            if kind in kinds
        ]
        if any(path.startswith("Pod.") for path in sizes):
            pending = fields.grow("Pod", sizes)
            pending["metadata"]["name"], pending["spec"]["nodeName"] = "scheduled", None
            objects.append(pending)
        headless = {"clusterIP": "None", "ports": [{"name": "p0", "port": 80}]}
        return [
            *objects,
            {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "headless"}, "spec": headless},
        ]

    def cost(self, sizes: dict[str, int]) -> Cost:
        return self._cost_of(self.objects(sizes))

    def _cost_of(self, objects: list[dict], *, must_run: bool = True) -> Cost:
        """Creates, uses and deletes the objects."""
        services = self._cluster.services
        before = {name: (self._meter.read(item), item.reset_peak()) for name, item in services.items()}
        namespace, problems = self._new_namespace(), []
        for obj in objects:
            if not (response := self._post(obj, namespace)).is_success:
                problems.append(f"the API server rejects the {obj['kind']}: {response.text[:600]}")
        is_idle = self._cluster.wait_until_idle()
        if must_run and not problems:
            problems += self._use(namespace)
        self._delete(objects, namespace)
        if not (self._cluster.wait_until_idle() and is_idle):
            problems.append("the services do not become idle")
        allowed_bytes = MEMORY_FACTOR * len(json.dumps(objects)) + MEMORY_NOISE
        for name, service in services.items():
            stalls, tracebacks = service.new_problems()
            problems += [
                f"{name} stalls for {seconds} s of CPU: {cause}"
                for seconds, cause in stalls
                if seconds >= self._meter.stall_seconds
            ][:2]
            problems += [f"{name} fails: {text}" for text in tracebacks]
            if (grown := service.peak_bytes() - before[name][1]) > allowed_bytes:
                problems.append(f"{name} grows by {grown >> 20} MiB")
        work = {name: self._meter.read(item) - before[name][0] for name, item in services.items()}
        return Cost(work, problems)

    def _use(self, namespace: str) -> list[str]:
        """Waits for the kubelet, which would otherwise do its work during the next case, and asks DNS."""
        for _ in range(300):
            status = self._admin.get(f"/api/v1/namespaces/{namespace}/pods/a").json()["status"]
            containers = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
            states = [item.get("state") or {} for item in containers]
            if status["phase"] != "Pending" or any(
                "Error" in state.get("waiting", {}).get("reason", "") for state in states
            ):
                break
            time.sleep(0.2)
        else:
            return [f"the pod does not start: {json.dumps(status)[:600]}"]
        for name, kind in itertools.product(("a", "headless", "_p0._tcp.headless"), ("A", "SRV")):
            query = dns.message.make_query(f"{name}.{namespace}.svc.cluster.local", kind)
            with contextlib.suppress(dns.exception.Timeout):  # The stall is reported.
                dns.query.tcp(query, NODE_IP, timeout=30)
        return (
            [f"the kubelet rejects the pod: {status.get('message')}"] if status["phase"] == "Failed" else []
        )

    def _delete(self, objects: list[dict], namespace: str) -> None:
        base = f"/api/v1/namespaces/{namespace}"
        self._admin.patch(f"{base}/pods/scheduled", json={"metadata": {"finalizers": None}}, headers=_MERGE)
        for obj in reversed(objects):
            self._admin.delete(
                f"{_collection(obj, namespace)}/{obj['metadata']['name']}?gracePeriodSeconds=0"
            )
        for resource in ("pods", "persistentvolumeclaims", "events"):
            self._admin.delete(f"{base}/{resource}?gracePeriodSeconds=0").raise_for_status()

    def check_extreme_values(self, name: str) -> list[str]:
        """The API server may refuse an edit. What it accepts must harm no service, and no other tenant."""
        objects, problems = [], []
        for kind in examples.OBJECTS:
            obj = extremes.example(kind)
            for edit in extremes.CASES[name](kind):
                edit(edited := copy.deepcopy(obj))
                if edited != obj:
                    response = self._post(edited, self._scratch, "?dryRun=All")
                    obj = edited if response.is_success else obj
                    problems += [f"the API server fails: {response.text[:600]}"] * response.is_server_error
            objects.append(obj)
            if kind == "Pod":
                metadata, spec = obj["metadata"] | {"name": "scheduled"}, obj["spec"] | {"nodeName": None}
                objects.append(obj | {"metadata": metadata, "spec": spec})
        return problems + self._cost_of(objects, must_run=False).problems + self.cost({}).problems

    def check_node_status(self, name: str) -> list[str]:
        """A tenant's pod runs beside another node with this status."""
        node = {"metadata": {"name": "other"}, "status": extremes.NODE_STATUSES[name]}
        if (response := self._admin.post("/api/v1/nodes", json=node)).is_error:
            return [f"the API server rejects the Node: {response.text[:600]}"]
        problems = self.cost({"Pod.metadata.labels": 1}).problems
        self._admin.delete("/api/v1/nodes/other").raise_for_status()
        return problems

    def check(self, paths: list[str]) -> list[str]:
        """Returns what is wrong with a case."""
        if paths[0] in extremes.CASES:
            return self.check_extreme_values(paths[0])
        if paths[0] in extremes.NODE_STATUSES:
            return self.check_node_status(paths[0])
        wanted = cases.ALONE if len(paths) == 1 else cases.TOGETHER
        sizes = {path: self.largest_accepted(path, wanted) for path in paths}
        large, small = [], []
        for _ in range(WORK_SAMPLES):
            large.append(cost := self.cost(sizes))
            if cost.problems or max(cost.work.values()) <= self._meter.noise:
                return cost.problems
            small.append(self.cost(cases.tenth(sizes)))
            if small[-1].problems:
                return small[-1].problems
            if not (problems := _work_problems(large, small, self._meter)):
                break
        return problems


def _work_problems(large: list[Cost], small: list[Cost], meter: Meter) -> list[str]:
    problems = []
    for name in large[0].work:
        work = min(cost.work[name] for cost in large)
        tenth = statistics.median(cost.work[name] for cost in small)
        if work > WORK_FACTOR * tenth + meter.noise:
            problems.append(f"{name} takes {round(work, 2)} {meter.unit}, and {round(tenth, 2)} for a tenth")
    return problems


def main(directory: Path, meter_name: str) -> int:
    failed = 0
    with running_cluster(directory, count_calls=meter_name == "calls") as cluster:
        tenant = Tenant(cluster, METERS[meter_name])
        # The first object of a kind makes services import and cache things.
        assert not (
            problems := tenant.cost(
                dict.fromkeys((f"{kind}.metadata.labels" for kind in examples.OBJECTS), 2)
            ).problems
        ), problems
        for paths in json.loads((directory / "cases.json").read_text()):
            problems = tenant.check(paths)
            failed += bool(problems)
            print(
                "FAILED" if problems else "ok",
                " ".join(paths),
                *(f"\n    {text}" for text in problems),
                flush=True,
            )
    return min(failed, 1)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2]))
