"""An HA cluster under load, whose settings a test changes.

The load is a client pod that calls a Service with two replicas by name, a pod that a NetworkPolicy keeps
out, a StatefulSet with a local PVC, and writes to the API. See also `hostile_workloads`.
"""

import contextlib
import copy
import re
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

import yaml

from tests.e2e.cluster import (
    CHEAP_LOGINS,
    Cluster,
    Object,
    container,
    eventually,
    kubeforge_command,
    run,
    service,
    web_deployment,
    workload,
)
from tests.e2e.traffic import Traffic
from tests.migration import hostile_workloads

PREFIX = "10.89.0"
NAMESPACE = "load"
FLAG = "--allow-pod-restarts"
_SECONDS = 3600
_MACHINES = {"control_plane": {"cp1": 11, "cp2": 12, "cp3": 13}, "workers": {"w1": 21, "w2": 22}}
#: A request fails if ten attempts do. Results go to the node, so that they outlive the pod.
_CLIENT = """
while true; do
  result=failed
  for attempt in 1 2 3 4 5 6 7 8 9 10; do
    if /bin/wget -q -T 1 -O /dev/null http://web/; then result=ok; break; fi
    sleep 0.5
  done
  echo $result $(date +%T) >>/results/client
  sleep 0.2
done
"""
_STRANGER = """
while true; do
  if /bin/wget -q -T 1 -O /dev/null http://guarded/; then echo passed $(date +%T) >>/results/stranger; fi
  sleep 0.5
done
"""


def _script(name: str, script: str) -> Object:
    spec = {
        "terminationGracePeriodSeconds": 1,
        "containers": [container("sh", "-c", script, volumeMounts=[{"name": "r", "mountPath": "/results"}])],
        "volumes": [{"name": "r", "hostPath": {"path": "/var/tmp/results", "type": "DirectoryOrCreate"}}],
    }
    return workload("Deployment", name, spec, replicas=1)


def _servers() -> Iterator[Object]:
    yield from (web_deployment("web", 2), service("web", type="NodePort"))
    budget = {"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}}
    yield {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "web"},
        "spec": budget,
    }
    yield from (web_deployment("guarded", 1), service("guarded"))
    policy = {"podSelector": {"matchLabels": {"app": "guarded"}}, "policyTypes": ["Ingress"]}
    yield {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "guarded"},
        "spec": policy,
    }
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
    main = container("sleep", "infinity", volumeMounts=[{"name": "data", "mountPath": "/data"}])
    yield workload(
        "StatefulSet",
        "db",
        {"terminationGracePeriodSeconds": 1, "containers": [main]},
        serviceName="db",
        volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": claim}],
    )


class LoadedCluster:
    def __init__(self, directory: Path, settings: Mapping[str, object]) -> None:
        self._directory = directory
        self.settings: Object = {
            "name": "migration",
            "provider": "local",
            "local": {"network": f"{PREFIX}.0/24"},
            "api": {"vip": f"{PREFIX}.9"},
        }
        self.change(**settings)

    def change(self, **settings: object) -> None:
        """Replaces top-level settings in the inventory. None removes one."""
        self.settings = {key: value for key, value in (self.settings | settings).items() if value is not None}
        groups = {
            group: {"hosts": {name: {"ansible_host": f"{PREFIX}.{number}"} for name, number in hosts.items()}}
            for group, hosts in _MACHINES.items()
        }
        variables = {"kubeforge": copy.deepcopy(self.settings), **CHEAP_LOGINS}
        inventory = {"all": {"vars": variables, "children": groups}}
        self.cluster = Cluster(self._directory, "migration", inventory)

    def up(self, *options: str) -> str:
        output = self.cluster.kubeforge("up", *options, seconds=_SECONDS).stdout
        print(output)
        return output

    def up_killed_in_each_step(self, *options: str) -> str:
        """Runs `up` again and again, and kills it once in each step of the migration."""
        killed: set[str] = set()
        for _ in range(30):
            step, output, lines_left = "", "", 0
            with self._start_up(*options) as process:
                for line in process.stdout:
                    output += line
                    if match := re.search(r"\S+, step \d+ of \d+", line):
                        # A step that had no suitable moment is not tried again.
                        step, lines_left = match[0], 0 if match[0] in killed else 2
                        killed.add(step)
                    elif lines_left and re.search("changed: |replacing pods|moving ", line):
                        # The step that adds the temporary routes may print no second such line.
                        lines_left = 0 if "to the temporary routes" in line else lines_left - 1
                        if not lines_left:
                            process.kill()
                            break
            if process.returncode >= 0:
                assert process.returncode == 0, output
                return output
            print(f"killed in {step}: {output.splitlines()[-1]}", flush=True)
            self._wait_until_unlocked()
        raise AssertionError("the migration does not end")

    def up_killed_at(self, text: str, *options: str) -> None:
        """Runs `up` until it prints `text`."""
        output = ""
        with self._start_up(*options) as process:
            for line in process.stdout:
                output += line
                if text in line:
                    process.kill()
                    break
        assert process.returncode < 0, output
        self._wait_until_unlocked()

    def _start_up(self, *options: str) -> subprocess.Popen[str]:
        argv = [*kubeforge_command(), "up", "-v", "-i", str(self.cluster.inventory), *options]
        return subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def _wait_until_unlocked(self) -> None:
        """The machines release the lock when they notice that the connection is gone."""
        command = (*kubeforge_command(), "state", "pull", "-i", self.cluster.inventory)
        eventually(
            lambda: "has been running" not in run(*command, expect=None).stderr,
            seconds=120,
            what="the end of the killed run's lock",
        )

    def start_load(self) -> None:
        cluster = self.cluster
        cluster.kubectl("create", "namespace", NAMESPACE)
        cluster.kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=privileged")
        for objects in (_servers(), (_script("client", _CLIENT), _script("stranger", _STRANGER))):
            cluster.apply(*objects, namespace=NAMESPACE)
            cluster.wait(
                "deployments", "--all", condition="condition=Available", namespace=NAMESPACE, seconds=300
            )
        eventually(lambda: self._in_database("echo kept >/data/file; echo done"), seconds=300, what="the PVC")

    def _in_database(self, script: str) -> str:
        return self.cluster.try_kubectl(
            "-n", NAMESPACE, "exec", "db-0", "--", "sh", "-c", script
        ).stdout.strip()

    def _take_results(self, name: str) -> list[str]:
        script = f"cat /var/tmp/results/{name} 2>/dev/null && rm /var/tmp/results/{name}; true"
        return [line for node in _MACHINES["workers"] for line in self.cluster.on(node, script).splitlines()]

    def pods(self) -> dict[str, Object]:
        """The pods of the load, by UID."""
        return {pod["metadata"]["uid"]: pod for pod in self.cluster.get("pods", namespace=NAMESPACE)["items"]}

    @contextlib.contextmanager
    def undisturbed(self, *, enforces_policies: bool = True, longest_write_gap: float = 5) -> Iterator[None]:
        """Checks that users notice nothing of the block, and that `plan` is empty afterwards."""
        cluster = self.cluster
        port = cluster.get("service", "web", namespace=NAMESPACE)["spec"]["ports"][0]["nodePort"]
        for name in ("client", "stranger"):
            self._take_results(name)
        # The keys of an earlier block would hide lost writes.
        cluster.kubectl("-n", NAMESPACE, "delete", "cm", "--field-selector=metadata.name!=kube-root-ca.crt")
        with (
            hostile_workloads.running(cluster),
            Traffic(
                cluster.kubeconfig, NAMESPACE, cluster.addresses["w1"], port, writes=4, questions=1
            ) as api,
        ):
            yield
            ended_at = time.perf_counter()
        assert api.written[-1] >= ended_at - longest_write_gap, f"writes have stopped: {api.errors}"
        requests = self._take_results("client")
        print(f"{len(requests)} requests; longest write gap {api.longest_write_gap:.1f} s", flush=True)
        assert requests and [line for line in requests if not line.startswith("ok")] == []
        assert not api.lost and api.longest_write_gap <= longest_write_gap
        assert not enforces_policies or self._take_results("stranger") == []
        assert self._in_database("cat /data/file") == "kept"
        assert self.cluster.get("service", "web", namespace=NAMESPACE)["spec"]["ports"][0]["nodePort"] == port
        self.cluster.kubeforge("plan", seconds=_SECONDS)

    def server(self) -> str:
        """The API's address in the administrator's kubeconfig."""
        return yaml.safe_load(self.cluster.kubeconfig.read_text())["clusters"][0]["cluster"]["server"]


@contextlib.contextmanager
def running(directory: Path, **settings: object) -> Iterator[LoadedCluster]:
    """Installs the cluster with these settings, and starts the load."""
    site = LoadedCluster(directory, settings)
    try:
        site.up()
        site.start_load()
        yield site
    finally:
        site.cluster.down()
