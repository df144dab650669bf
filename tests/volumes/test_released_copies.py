"""The copies of a volume that 0.7.0 has made come back after the upgrade, also after a prune."""

import json
from collections.abc import Iterator

import pytest

from kubeforge.state import encryption
from tests.e2e.cluster import (
    ROLLOUT_SECONDS,
    Cluster,
    container,
    copy_inventory,
    free_network_prefix,
    run,
    workload,
)
from tests.e2e.released import install_release

pytestmark = pytest.mark.long

NAME, FIRST_WITH_COPIES = "old-copies", "d0d2644a"
_FILL = "head -c 3000000 /dev/urandom >large; mkdir -m 750 d; echo 1 >d/é; ln d/é hard; ln -s d/é soft"
_DESCRIBE = "stat -c '%N %a %u %h %s' large d/* hard soft; cat large d/* | sha256sum"


def in_volume(cluster: Cluster, script: str) -> str:
    cluster.kubectl("-n", "default", "rollout", "status", "statefulset/app", "--timeout=55s")
    return cluster.kubectl("-n", "default", "exec", "app-0", "--", "sh", "-ec", f"cd /d; {script}")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name=NAME, network=f"{free_network_prefix()}.0/24")
    inventory["all"]["vars"]["kubeforge"]["backup"] = {"schedule": "0 3 1 1 *", "volumes": True}
    new_cluster = Cluster(tmp_path_factory.mktemp(NAME), NAME, inventory, mirror=True)
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
        try:
            yield new_cluster
        finally:
            new_cluster.down()


def test_copy_of_the_first_format_is_restored_after_the_upgrade(cluster: Cluster, tmp_path) -> None:
    released = install_release(FIRST_WITH_COPIES, tmp_path)
    run(*released, "up", "-i", cluster.inventory, seconds=ROLLOUT_SECONDS)
    server = container("sleep", "3600", volumeMounts=[{"name": "data", "mountPath": "/d"}])
    request = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Mi"}}}
    pod = {"terminationGracePeriodSeconds": 1, "containers": [server]}
    claims = [{"metadata": {"name": "data"}, "spec": request}]
    cluster.apply(workload("StatefulSet", "app", pod, volumeClaimTemplates=claims), namespace="default")
    files = in_volume(cluster, f"{_FILL}; {_DESCRIBE}")
    run(*released, "volumes", "backup", "-i", cluster.inventory, seconds=600)

    cluster.up()
    (volume,) = json.loads(cluster.kubeforge("volumes list", "-o", "json").stdout)["volumes"]
    in_volume(cluster, "rm -r large d; echo 2 >hard")
    cluster.on("node1", "systemctl start kubeforge-volume-backup", seconds=600)
    cluster.kubeforge(
        "volumes restore", volume["pvc"], "--at", volume["last_copy"]["id"], "--yes", seconds=600
    )
    assert in_volume(cluster, _DESCRIBE) == files
    cluster.kubeforge("status")
