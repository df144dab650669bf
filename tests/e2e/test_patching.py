"""An HA cluster with default settings is patched and rebooted while it is in use."""

from collections.abc import Iterator

import pytest

from kubeforge import fan_out
from tests.e2e import killing
from tests.e2e.cluster import ROLLOUT_SECONDS, Cluster, copy_inventory, eventually, service, web_deployment
from tests.e2e.traffic import Traffic

NAMESPACE, ADDRESS = "shop", "10.85.0.100"
_COUNT_BOOTS = ": >/var/log/boots; echo 'w+! /var/log/boots - - - - x' >/etc/tmpfiles.d/boots.conf"
_DOWNGRADE = """
apt-get update -qq
version=$(apt-cache madison libssl3 | grep ' bookworm/main' | cut -d'|' -f2 | tr -d ' ')
apt-get install -y -qq --no-remove --allow-downgrades libssl3=$version openssl=$version
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three control-plane machines that share the API's virtual IP, and two workers."""
    inventory = copy_inventory("local.yml", name="e2e-patching", network="10.85.0.0/24")
    settings = inventory["all"]["vars"]["kubeforge"]
    del inventory["all"]["children"]["load_balancer"], settings["gateway"]
    settings["api"], settings["local"]["release"] = {"vip": "10.85.0.9"}, "bookworm"
    cluster = Cluster(tmp_path_factory.mktemp("patching"), "e2e-patching", inventory, mirror=True)
    try:
        cluster.up()
        web = web_deployment("web", 2, terminationGracePeriodSeconds=5)
        web["spec"]["template"]["spec"]["containers"][0]["lifecycle"] = {"preStop": {"sleep": {"seconds": 3}}}
        cluster.kubectl("create", "namespace", NAMESPACE)
        cluster.apply(web, service("web", type="LoadBalancer"), namespace=NAMESPACE)
        cluster.kubectl("-n", NAMESPACE, "rollout", "status", "deployment/web", "--timeout=90s", seconds=100)
        eventually(lambda: ADDRESS in cluster.kubectl("-n", NAMESPACE, "get", "services"), what="an address")
        script = f"set -e; {_COUNT_BOOTS}; {_DOWNGRADE}"
        fan_out.run(lambda name: cluster.on(name, script, seconds=300), cluster.addresses)
        yield cluster
    finally:
        cluster.down()


def kubeforge(cluster: Cluster, *command: str, expect: int = 0) -> str:
    output = cluster.kubeforge(*command, seconds=ROLLOUT_SECONDS, expect=expect).stdout
    print(output, flush=True)
    return output


def test_interrupted_patching_and_a_reboot_fail_no_request_to_a_service(cluster: Cluster) -> None:
    assert "libssl3" in kubeforge(cluster, "status")
    plan = kubeforge(cluster, "plan", "--packages=security", expect=2)
    assert "libssl3" in plan and "reboot, because" in plan
    with Traffic(cluster.kubeconfig, NAMESPACE, ADDRESS, 80, writes=8, questions=20) as traffic:
        killing.kill_at_random_step(cluster, "up", "--packages=security", steps=1, after="os_updates: cp2 ")
        eventually(lambda: cluster.init_pid("cp2") == 0, seconds=180, what="the shutdown of cp2")
        cluster.power_on("cp2")  # Like a real machine, it boots by itself before `up` can continue.
        cluster.on("cp2", "systemctl is-system-running --wait", seconds=300, expect=None)
        kubeforge(cluster, "up", "--packages=security")
        kubeforge(cluster, "reboot", "w1", "--yes")
    print(f"{traffic.response_count} responses, unanswered: {traffic.unanswered}")
    print(
        f"{len(traffic.written)} writes, {traffic.longest_write_gap:.1f} s without, failed: {traffic.errors}"
    )
    boots = {name: cluster.on(name, "cat /var/log/boots").count("x") for name in cluster.addresses}
    assert boots == {"cp1": 1, "cp2": 1, "cp3": 1, "w1": 2, "w2": 1}
    assert not any(node["spec"].get("unschedulable") for node in cluster.get("nodes")["items"])
    status = kubeforge(cluster, "status")
    assert "libssl3" not in status and "reboot" not in status
    assert traffic.response_count and not traffic.unanswered
    assert traffic.written and not traffic.lost and traffic.longest_write_gap < 10
