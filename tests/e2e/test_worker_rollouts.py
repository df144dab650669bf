"""Workers get a changed setting from one run of Ansible, several at a time."""

import re
import shlex
from collections.abc import Iterator

import pytest
import yaml

from tests.e2e.cluster import Cluster, Object
from tests.e2e.killing import kill_at_random_step

pytestmark = pytest.mark.long

PREFIX = "10.83.41"
WORKERS = ("w1", "w2", "w3", "w4")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {
        "name": "overlap",
        "provider": "local",
        "local": {"network": f"{PREFIX}.0/24"},
        "upgrade": {"batch": 2},
    }
    groups = {
        "control_plane": {"hosts": {"cp1": {"ansible_host": f"{PREFIX}.11"}}},
        "workers": {"hosts": {name: {"ansible_host": f"{PREFIX}.2{name[1]}"} for name in WORKERS}},
    }
    inventory = {"all": {"vars": {"kubeforge": settings}, "children": groups}}
    new_cluster = Cluster(tmp_path_factory.mktemp("overlap"), "overlap", inventory)
    try:
        print(new_cluster.up())
        yield new_cluster
    finally:
        new_cluster.down()


def set_max_pods(cluster: Cluster, count: int, **settings_by_worker: Object) -> None:
    content = yaml.safe_load(cluster.inventory.read_text())
    for name, variables in content["all"]["children"]["workers"]["hosts"].items():
        variables["kubelet"] = {"max_pods": count, **settings_by_worker.get(name, {})}
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))


def configured_max_pods(cluster: Cluster) -> list[int]:
    return [
        yaml.safe_load(cluster.on(name, "cat /var/lib/kubelet/config.yaml"))["maxPods"] for name in WORKERS
    ]


def test_setting_reaches_all_workers_from_one_playbook_run(cluster: Cluster) -> None:
    set_max_pods(cluster, 100)
    print(cluster.up())
    assert {cluster.get("node", name)["status"]["capacity"]["pods"] for name in WORKERS} == {"100"}
    logs = cluster.state / "logs"
    assert [path.name for path in logs.glob("rollout*")] == ["rollout.log"]
    assert (logs / "rollout.log").read_text().count("changed ") == 2 * len(WORKERS)
    assert cluster.on("w4", "find /run -maxdepth 1 -name kubeforge-rollout") == ""
    cluster.kubeforge("plan", seconds=300)


def test_broken_connection_does_not_fail_the_rollout(cluster: Cluster) -> None:
    marker = "/run/connection-was-broken"
    script = (
        "for _ in $(seq 3000); do if [ -e /run/kubeforge-rollout/log.json ]; then "
        f"kill $(pgrep -P $(systemctl show --value -p MainPID ssh)) && touch {marker}; "
        "exit; fi; sleep 0.1; done"
    )
    cluster.on("w2", f"systemd-run sh -c {shlex.quote(script)}")
    set_max_pods(cluster, 85)
    cluster.up()
    assert cluster.on("w2", f"ls {marker}").strip() == marker
    assert cluster.get("node", "w2")["status"]["capacity"]["pods"] == "85"


def test_failure_on_a_later_worker_reverts_all_workers_in_progress(cluster: Cluster) -> None:
    before = configured_max_pods(cluster)
    set_max_pods(cluster, 90, w3={"eviction_hard": {"nodefs.available": "900Ti"}})
    error = cluster.kubeforge("up", seconds=600, expect=7).stderr
    print(error)
    done = re.findall(r"\(done: ([^;)]*)", error)[0].split(", ")
    assert "would evict pods" in error and "w1" in done and "w3" not in done
    assert configured_max_pods(cluster) == [
        90 if name in done else old for name, old in zip(WORKERS, before, strict=True)
    ]


def test_killed_rollout_continues_in_the_next_run(cluster: Cluster) -> None:
    set_max_pods(cluster, 80)
    kill_at_random_step(cluster, "up", after="w3: changed: kubelet : Configure", steps=1)
    assert "was interrupted or is still running (done: w1" in cluster.kubeforge("status", expect=None).stdout
    print(cluster.up())
    assert {cluster.get("node", name)["status"]["capacity"]["pods"] for name in WORKERS} == {"80"}
    cluster.kubeforge("plan", seconds=300)


def test_change_is_reverted_and_checked_again_if_up_was_killed_during_its_checks(cluster: Cluster) -> None:
    set_max_pods(cluster, 75)
    kill_at_random_step(cluster, "up", after="w1: watching for", steps=1)
    assert configured_max_pods(cluster)[0] == 75
    output = cluster.kubeforge("up", "--verbose", seconds=600).stdout
    assert "w1: changed: Check for an interrupted rollout" in output and "w1: watching for" in output
    assert configured_max_pods(cluster) == [75] * len(WORKERS)


def test_worker_that_disagrees_with_the_cluster_is_repaired(cluster: Cluster) -> None:
    files = "/etc/kubernetes/kubelet.conf /var/lib/kubelet/config.yaml"
    before, kubeconfig = cluster.on("w2", f"cat {files}"), cluster.kubeconfig.read_text()
    cluster.on(
        "w2", f"sed -i -e s/{PREFIX}.11:6443/{PREFIX}.22:22/ -e s/cluster.local/other.internal/ {files}"
    )
    changes = cluster.changes(cluster.up())
    assert [name for name, count in changes.items() if count] == ["w2"]
    assert (cluster.on("w2", f"cat {files}"), cluster.kubeconfig.read_text()) == (before, kubeconfig)
