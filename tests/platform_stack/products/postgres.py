"""CloudNativePG runs PostgreSQL on local volumes, fails over, and recovers from a VolumeSnapshot."""

import json
import re

from tests.e2e.cluster import Object, eventually, pod
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import Stack

API = "postgresql.cnpg.io/v1"
CLUSTERS, BACKUPS = "clusters.postgresql.cnpg.io", "backups.postgresql.cnpg.io"
NAMESPACE = "databases"
NAME = "orders"
STORAGE = {"size": "1Gi"}
WRITER = """
psql -c 'CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY)' || exit
for number in `seq 3000`; do
  psql -c "INSERT INTO orders VALUES ('$ROUND-$number')" && echo "acknowledged $ROUND-$number"
  sleep 0.5
done
"""


def addons(stack: Stack) -> list[Object]:
    chart = stack.chart(
        "cloudnative-pg", repository="https://cloudnative-pg.github.io/charts", version="0.29.0"
    )
    return [
        {"name": "cloudnative-pg", "namespace": "cnpg-system", "chart": chart, "timeout": support.TIMEOUT}
    ]


def use(stack: Stack) -> None:
    support.create_namespace(stack, NAMESPACE)
    support.wait_for_webhook(stack, _cluster(), namespace=NAMESPACE)
    if "postgres" not in stack.memory:
        stack.memory["postgres"] = set()
        stack.cluster.apply(_cluster(), namespace=NAMESPACE)
    primary = _wait_until_healthy(stack, NAME, instances=2)
    _set_maintenance_window(stack, inProgress=False)

    acknowledged: set[str] = stack.memory["postgres"]
    acknowledged |= _write_during_failover(stack, primary)
    primary = _wait_until_healthy(stack, NAME, instances=2)
    assert not acknowledged - _rows(stack, primary), "acknowledged rows were lost"
    assert not acknowledged - _rows_in_snapshot(stack), "the snapshot lacks acknowledged rows"
    _wait_until_healthy(stack, NAME, instances=2)


def primary_node(stack: Stack) -> str:
    """The node whose removal forces both a switchover and a new replica."""
    primary = _status(stack, NAME)["currentPrimary"]
    return str(stack.cluster.get("pod", primary, namespace=NAMESPACE)["spec"]["nodeName"])


def prepare_removal(stack: Stack, node: str) -> None:
    """Lets the operator give up the volume on a node that is about to be drained for good.

    In this maintenance window, it moves the primary off the cordoned node, deletes the PVC of the evicted
    instance, and clones a new one on another node. The next `use` closes the window.
    Source: "Kubernetes upgrade and maintenance" in CloudNativePG's manual.
    """
    _wait_until_healthy(stack, NAME, instances=2)
    _set_maintenance_window(stack, inProgress=True, reusePVC=False)
    stack.cluster.kubectl("cordon", node)
    eventually(
        lambda: primary_node(stack), lambda name: name != node, seconds=SECONDS, what=f"a primary off {node}"
    )


def _cluster() -> Object:
    spec = {
        "instances": 2,
        "storage": STORAGE,
        "affinity": {"podAntiAffinityType": "required"},
        "postgresql": {"synchronous": {"method": "any", "number": 1}},
        # A snapshot of a local volume is copied file by file, so the instance must be stopped for it.
        "backup": {"volumeSnapshot": {"online": False, "snapshotOwnerReference": "backup"}},
    }
    return resource(API, "Cluster", NAME, spec=spec)


def _status(stack: Stack, name: str) -> Object:
    return support.status(stack, CLUSTERS, name, namespace=NAMESPACE)


def _set_maintenance_window(stack: Stack, **window: bool) -> None:
    patch = json.dumps({"spec": {"nodeMaintenanceWindow": window}})
    stack.cluster.kubectl("-n", NAMESPACE, "patch", CLUSTERS, NAME, "--type=merge", "-p", patch)


def _wait_until_healthy(stack: Stack, name: str, *, instances: int) -> str:
    """Returns the name of the primary's pod."""
    fields = ("phase", "phaseReason", "readyInstances", "currentPrimary", "targetPrimary", "instancesStatus")
    status = eventually(
        lambda: {key: value for key, value in _status(stack, name).items() if key in fields},
        lambda status: (
            status.get("phase") == "Cluster in healthy state"
            and status.get("readyInstances") == instances
            and status["currentPrimary"] == status["targetPrimary"]
        ),
        seconds=2 * SECONDS,
        what=f"a healthy PostgreSQL cluster {name}",
    )
    return str(status["currentPrimary"])


def _rows(stack: Stack, instance: str) -> set[str]:
    query = ("psql", "--dbname=app", "--no-align", "--tuples-only", "--command=SELECT id FROM orders")
    return set(
        stack.cluster.kubectl("-n", NAMESPACE, "exec", instance, "-c", "postgres", "--", *query).split()
    )


def _writer(stack: Stack) -> Object:
    """A client that inserts rows through the primary's Service, and logs each acknowledged one."""
    settings = {"ROUND": str(stack.round), "PGHOST": f"{NAME}-rw", "PGUSER": "app", "PGCONNECT_TIMEOUT": "10"}
    password = {
        "name": "PGPASSWORD",
        "valueFrom": {"secretKeyRef": {"name": f"{NAME}-app", "key": "password"}},
    }
    client = {
        "name": "psql",
        "image": _status(stack, NAME)["image"],
        "command": ["sh", "-c", WRITER],
        "env": [*({"name": name, "value": value} for name, value in settings.items()), password],
        "securityContext": {**support.RESTRICTED, "runAsUser": 26},
    }
    return pod("writer", client, restartPolicy="OnFailure")


def _write_during_failover(stack: Stack, primary: str) -> set[str]:
    """Deletes the primary while a client writes, and returns the rows that were acknowledged."""
    cluster = stack.cluster

    def acknowledged() -> set[str]:
        log = cluster.try_kubectl("-n", NAMESPACE, "logs", "writer").stdout
        return set(re.findall(r"^acknowledged (\S+)\n", log, re.MULTILINE))

    def wait_for_rows(what: str) -> set[str]:
        count = len(acknowledged()) + 5
        return eventually(acknowledged, lambda rows: len(rows) >= count, seconds=SECONDS, what=what)

    cluster.apply(_writer(stack), namespace=NAMESPACE)
    wait_for_rows("writes before the failover")
    support.delete(stack, "pod", primary, "--grace-period=1", "--wait=false", namespace=NAMESPACE)
    eventually(
        lambda: _status(stack, NAME)["currentPrimary"],
        lambda name: name != primary,
        seconds=SECONDS,
        what="the promotion of the replica",
    )
    rows = wait_for_rows("writes after the failover")
    support.delete(stack, "pod", "writer", namespace=NAMESPACE)
    return rows


def _rows_in_snapshot(stack: Stack) -> set[str]:
    """Takes a snapshot, recovers a new cluster from it, reads that cluster's rows, and deletes both."""
    name = f"snapshot-{stack.round}"
    backup = resource(API, "Backup", name, spec={"cluster": {"name": NAME}, "method": "volumeSnapshot"})
    stack.cluster.apply(backup, namespace=NAMESPACE)
    status = eventually(
        lambda: support.status(stack, BACKUPS, name, namespace=NAMESPACE),
        lambda status: status.get("phase") in ("completed", "failed"),
        seconds=SECONDS,
        what=f"the end of the backup {name}",
    )
    assert status["phase"] == "completed", status

    (snapshot,) = status["snapshotBackupStatus"]["elements"]
    source = {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": snapshot["name"]}
    spec = {
        "instances": 1,
        "storage": STORAGE,
        "bootstrap": {"recovery": {"volumeSnapshots": {"storage": source}}},
    }
    stack.cluster.apply(resource(API, "Cluster", name, spec=spec), namespace=NAMESPACE)
    rows = _rows(stack, _wait_until_healthy(stack, name, instances=1))

    support.delete(stack, f"{CLUSTERS}/{name}", f"{BACKUPS}/{name}", namespace=NAMESPACE)
    eventually(
        lambda: stack.cluster.get("volumesnapshots,pvc", namespace=NAMESPACE)["items"],
        lambda items: not any(item["metadata"]["name"].startswith(name) for item in items),
        seconds=SECONDS,
        what="the garbage collection of the VolumeSnapshot and the recovered PVC",
    )
    return rows
