"""From the release that people run to this one and back, while the cluster is in use."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import (
    REPOSITORY,
    Cluster,
    Object,
    container,
    copy_of,
    run,
    service,
    web_deployment,
    workload,
)
from tests.e2e.traffic import Traffic

RELEASED = "4239287"
"""The commit that was released as 0.1.0."""
TOO_SLOW = (4, 7, 8)
"""Its exit codes for machines, services and checks that do not answer in time."""
NAMESPACE = "upgrade"
_CORES = len(os.sched_getaffinity(0)) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
WRITES, QUESTIONS = (200, 100) if _CORES >= 2 else (50, 25)
"""A second. One core does not carry the higher rates: they would only slow the tests beside this one."""
TAKES_ALL = {"tolerations": [{"operator": "Exists"}]}


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The command `kubeforge` of the older release, from this repository's own history."""
    folder = tmp_path_factory.mktemp("released")
    archive = folder / "released.tar"
    done = run("git", "-C", REPOSITORY, "archive", f"--output={archive}", RELEASED, expect=None)
    if done.returncode:
        pytest.skip(f"commit {RELEASED} is not in this clone's history: {done.stderr.strip()}")
    run("tar", "--extract", f"--file={archive}", f"--directory={folder}")
    uv = REPOSITORY / ".venv/bin/uv"
    run(uv, "venv", "--quiet", "--python", "/usr/bin/python3", folder / "venv")
    python, overrides = folder / "venv/bin/python", folder / "scripts/overrides.txt"
    install = ("pip", "install", "--quiet", "--python", python, "--overrides", overrides, "-e", folder)
    run(uv, *install, seconds=300)
    return folder / "venv/bin/kubeforge"


@pytest.fixture(scope="module")
def old(released: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A load balancer, three control-plane machines and two workers of the older release, with things in
    it."""
    inventory = copy_of("local.yml", name="e2e-upgrade", network="10.95.0.0/24")
    for unknown in ("gateway", "metal_load_balancer"):  # to the older release
        del inventory["all"]["vars"]["kubeforge"][unknown]
    cluster = Cluster(tmp_path_factory.mktemp("upgrade"), "e2e-upgrade", inventory)
    try:
        # Its load balancer takes slow API servers for dead ones: on a busy computer it needs more runs.
        for _ in range(3):
            done = run(released, "up", "-i", cluster.inventory, seconds=600, expect=None)
            if done.returncode == 0:
                break
            assert done.returncode in TOO_SLOW, done.stderr
        else:
            pytest.skip(f"the released version does not come up here: {done.stderr[-2000:]}")
        cluster.kubectl("create", "namespace", NAMESPACE)
        cluster.apply(
            web_deployment("web", 4, **TAKES_ALL),
            service("web", type="NodePort"),
            *database(),
            namespace=NAMESPACE,
        )
        for name in ("deployment/web", "statefulset/db"):
            cluster.kubectl("-n", NAMESPACE, "rollout", "status", name, "--timeout=90s", seconds=100)
        yield cluster
    finally:
        cluster.down()


def database() -> tuple[Object, ...]:
    """A StatefulSet that goes on writing to a volume of its worker."""
    volume = {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": "data"},
        "spec": {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "by-hand",
            "hostPath": {"path": "/var/lib/data", "type": "DirectoryOrCreate"},
        },
    }
    claim = {
        "metadata": {"name": "data"},
        "spec": {
            "storageClassName": "by-hand",
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}},
        },
    }
    write = "n=0; while true; do n=$((n+1)); echo $n >>/data/log; sleep 0.1; done"
    mounts = [{"name": "data", "mountPath": "/data"}]
    template = {"containers": [container("sh", "-c", write, volumeMounts=mounts)]}
    return volume, workload("StatefulSet", "db", template, serviceName="db", volumeClaimTemplates=[claim])


def containers(cluster: Cluster) -> set[tuple[str, str, int]]:
    """Name, container and number of restarts of all that runs."""
    return {
        (pod["metadata"]["name"], status["containerID"], status["restartCount"])
        for pod in cluster.get("pods", namespace=NAMESPACE)["items"]
        for status in pod["status"]["containerStatuses"]
    }


def traffic(cluster: Cluster, writes: int, questions: int) -> Traffic:
    port = cluster.get("service", "web", namespace=NAMESPACE)["spec"]["ports"][0]["nodePort"]
    return Traffic(
        cluster.kubeconfig,
        NAMESPACE,
        cluster.addresses["w1"],
        port,
        writes=writes,
        questions=questions,
    )


def releases(cluster: Cluster) -> set[str]:
    """What the machines say that they run."""
    return {
        json.loads(cluster.on(machine, "cat", "/etc/kubeforge/machine.json"))["release"]
        for machine in cluster.addresses
    }


def outdate(cluster: Cluster, machine: str) -> None:
    """Put the older containerd there that the distribution still has, where it has one."""
    lines = cluster.on(machine, "apt-get update -qq && apt-cache madison containerd").splitlines()
    versions = list(dict.fromkeys(line.split("|")[1].strip() for line in lines))
    install = f"apt-get install -y -qq --allow-downgrades containerd={versions[-1]}"
    cluster.on(machine, f"{install} >/dev/null", seconds=120)


def updates(cluster: Cluster, machine: str) -> str:
    """What apt would still update there."""
    return cluster.on(machine, "apt-get -s install --only-upgrade containerd | grep Inst || true")


def used_during(
    cluster: Cluster, verb: str, *options: str, writes: int = WRITES, questions: int = QUESTIONS
) -> str:
    """Run a verb while the cluster is in use, which loses nothing; return the figures."""
    before = containers(cluster)
    with traffic(cluster, writes, questions) as use:
        began = time.monotonic()
        cluster.kubeforge(verb, *options, seconds=900)
        took = time.monotonic() - began
    said = f"{len(use.written)} writes, {use.gap:.2f} s without; {use.answers} answers"
    figures = f"{verb}, {took:.0f} s: {said}"
    assert use.written and not use.lost, figures
    assert use.answers and not use.unanswered, figures
    assert containers(cluster) == before
    return figures


def test_nobody_notices_an_upgrade(old: Cluster) -> None:
    plan = old.kubeforge("plan", "--no-diff", seconds=180, expect=2).stdout
    assert "upgrade from 0.1.0 to 0.1.0+" in plan
    assert "2. control plane cp1: restart kube-apiserver" in plan
    print(used_during(old, "up"))
    (release,) = releases(old)
    assert release.startswith("0.1.0+")


def test_the_distributions_packages_are_updated_under_running_containers(old: Cluster) -> None:
    worker = old.get("pod", "db-0", namespace=NAMESPACE)["spec"]["nodeName"]
    outdate(old, worker)
    print(used_during(old, "up", "--packages", writes=50, questions=25))
    assert updates(old, worker) == ""
    # Which would otherwise update the same on all machines at once.
    spared = old.on(worker, "apt-config dump Unattended-Upgrade::Package-Blacklist")
    assert '"etcd"' in spared and '"containerd"' in spared


def test_nobody_notices_the_way_back(old: Cluster) -> None:
    old.kubectl("-n", NAMESPACE, "create", "secret", "generic", "new", "--from-literal=key=value")
    print(used_during(old, "rollback", "--yes"))
    assert releases(old) == {"0.1.0"}
    # The older release reads what the newer one wrote, and goes on with the cluster.
    assert old.get("secret", "new", namespace=NAMESPACE)["data"] == {"key": "dmFsdWU="}
    old.kubectl("-n", NAMESPACE, "scale", "deployment/web", "--replicas=5")
    old.kubectl("-n", NAMESPACE, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    worker = old.get("pod", "db-0", namespace=NAMESPACE)["spec"]["nodeName"]
    numbers = old.on(worker, "cat", "/var/lib/data/log").split()
    assert numbers == [str(number) for number in range(1, len(numbers) + 1)]
