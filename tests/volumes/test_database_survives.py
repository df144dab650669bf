"""PostgreSQL under writes is copied to MinIO, moved, and restored after its node and its cluster are lost.

The tests share one cluster, and each continues where the one before has left it.
"""

import functools
import json
import re
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from kubeforge.providers.local import network
from kubeforge.state import encryption
from tests.e2e.cluster import Cluster, copy_inventory, eventually, kubeforge_command
from tests.support import egress, minio, releases
from tests.volumes import database

NAME, PREFIX = "volumes", "10.90.47"
VOLUMES = "/var/lib/kubeforge/volumes"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory, machines = (
        tmp_path_factory.mktemp("volumes"),
        network.Network(cluster=NAME, subnet=f"{PREFIX}.0/24"),
    )
    database.write_image(directory / "postgres.tar")
    inventory = copy_inventory("single.yml", name=NAME, network=f"{PREFIX}.0/24")
    workers = {f"w{number}": {"ansible_host": f"{PREFIX}.2{number}"} for number in (1, 2, 3)}
    inventory["all"]["children"]["workers"] = {"hosts": workers}
    network.ensure_bridge(machines)
    with (
        minio.serve(directory / "minio", machines.gateway) as s3,
        releases.software_settings() as software,
        pytest.MonkeyPatch.context() as environment,
    ):
        inventory["all"]["vars"]["kubeforge"] |= {
            "backup": {
                "schedule": "0 3 1 1 *",
                "target": f"s3://{minio.BUCKET}/test",
                "s3": s3,
                "volumes": True,
            },
            "software": software,
            "images": {"archives": ["postgres.tar"]},
        }
        new_cluster = Cluster(directory, NAME, inventory)
        try:
            assert "needs a passphrase" in new_cluster.kubeforge("up", expect=3).stderr
            environment.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
            new_cluster.up()
            yield new_cluster
        finally:
            new_cluster.down()
            network.remove_bridge(machines)


@pytest.fixture(scope="module")
def client(cluster: Cluster) -> database.Client:
    cluster.apply(*database.objects(), namespace="default")
    new_client = database.Client(cluster.addresses["node1"])
    new_client.query("create table rows (id int primary key, text text)")
    return new_client


def volumes(cluster: Cluster, command: str, *options: str, expect: int = 0) -> str:
    result = cluster.kubeforge(f"volumes {command}", *options, seconds=600, expect=expect)
    print(result.stdout, result.stderr)
    return result.stdout + result.stderr


def the_volume(cluster: Cluster) -> Any:
    listing = json.loads(cluster.kubeforge("volumes list", "-o", "json").stdout)
    return next(volume for volume in listing["volumes"] if volume["pvc"] == database.PVC)


def edit_inventory(cluster: Cluster, *, without: str = "", **backup: Any) -> None:
    inventory = yaml.safe_load(cluster.inventory.read_text())
    inventory["all"]["children"]["workers"]["hosts"].pop(without, None)
    cluster.addresses.pop(without, None)
    inventory["all"]["vars"]["kubeforge"]["backup"] |= backup
    cluster.inventory.write_text(yaml.safe_dump(inventory))


def test_scheduled_copy_is_crash_consistent_and_workers_get_no_credentials(
    cluster: Cluster, client: database.Client
) -> None:
    node = the_volume(cluster)["node"]
    with client.writing():
        cluster.on(node, "systemctl start kubeforge-volume-backup", seconds=300)  # as its timer does
        client.wait_for_writes()
    assert the_volume(cluster)["last_copy"]["crash_consistent"]
    assert f"Last copy of PVC {database.PVC}: 2" in cluster.kubeforge("status").stdout
    assert (
        cluster.get("pod", "db-0", namespace="default")["status"]["containerStatuses"][0]["restartCount"] == 0
    )
    secrets = (
        cluster.settings["backup"]["s3"]["secret_key"],
        (cluster.state / "pki/volume-backup.keys").read_text().strip(),
    )
    cluster.on(node, f"grep -rl -e {secrets[0]} -e {secrets[1]} /etc", expect=1)
    assert not any(cluster.changes(cluster.up()).values())
    for machine in ("node1", node):  # Between backups, they take no memory.
        eventually(
            functools.partial(cluster.on, machine, "ps -eo args"),
            lambda processes: not re.search("volume-store|volume-backup|restic", processes),
            what="the exit of the idle services",
        )


@pytest.mark.long
def test_mistyped_passphrase_stops_up(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as environment:
        environment.setenv(encryption.PASSPHRASE_VARIABLE, "correct house")
        assert "the passphrase is wrong" in cluster.kubeforge("up", expect=3).stderr


def test_killed_move_is_reported_and_the_next_loses_no_acknowledged_write(
    cluster: Cluster, client: database.Client
) -> None:
    before = the_volume(cluster)
    with client.writing():
        assert "downtime    about" in volumes(cluster, "move", database.PVC, "--dry-run")
        command = [
            *kubeforge_command(),
            "volumes",
            "move",
            database.PVC,
            "--yes",
            "-i",
            str(cluster.inventory),
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            assert any("comparing" in line for line in process.stdout)
            process.kill()
        assert "kubeforge volumes resume" in cluster.kubeforge("status", expect=None).stdout
        assert "was undone" in volumes(cluster, "resume")
        client.wait_for_writes()
        volumes(cluster, "move", database.PVC, "--yes")
        client.wait_for_writes()
    client.check(client.acknowledged)
    assert the_volume(cluster)["node"] != before["node"]
    assert cluster.on(before["node"], f"ls -A {VOLUMES}") == ""


def test_destroyed_nodes_database_returns_with_every_row_from_before_the_copy(
    cluster: Cluster, client: database.Client
) -> None:
    node = the_volume(cluster)["node"]
    with client.writing():
        rows = list(client.acknowledged)
        volumes(cluster, "backup")
        client.wait_for_writes()
        cluster.destroy_machine(node)
    cluster.wait(f"node/{node}", condition="condition=Ready=Unknown", seconds=120)
    assert "data lost   the writes of the last" in volumes(cluster, "restore", "--node", node, "--yes")
    client.check(rows)
    client.acknowledged = rows
    cluster.kubeforge("remove", node, "--yes", seconds=600)
    edit_inventory(cluster, without=node)


@pytest.mark.long
def test_remove_moves_the_volumes_first(cluster: Cluster, client: database.Client) -> None:
    node = the_volume(cluster)["node"]
    with client.writing():
        print(cluster.kubeforge("remove", node, "--yes", "--move-volumes", seconds=600).stdout)
        client.wait_for_writes()
    edit_inventory(cluster, without=node)
    client.check(client.acknowledged)


@pytest.mark.long
def test_restore_in_place_undoes_a_deletion(cluster: Cluster, client: database.Client) -> None:
    saved = cluster.inventory.with_name("saved.tar")
    cluster.kubeforge("backup", str(saved), "--volumes", seconds=600)
    client.query("delete from rows")
    assert "nothing was changed" in volumes(cluster, "restore", database.PVC, expect=130)
    assert "The previous files are kept" in volumes(cluster, "restore", database.PVC, "--yes")
    client.check(client.acknowledged)
    assert "keeps old data that no volume uses" in volumes(cluster, "list")


@pytest.mark.long
def test_restore_into_a_new_cluster_brings_the_volume_back(cluster: Cluster, client: database.Client) -> None:
    node = the_volume(cluster)["node"]
    cluster.down()
    edit_inventory(cluster, without=node)
    network.ensure_bridge(network.Network(cluster=NAME, subnet=f"{PREFIX}.0/24"))
    egress.restrict_inventory(cluster.settings)
    cluster.up()
    print(
        cluster.kubeforge(
            "restore", str(cluster.inventory.with_name("saved.tar")), "--yes", seconds=900
        ).stdout
    )
    client.check(client.acknowledged)
    assert "belong to another cluster" in volumes(cluster, "backup", expect=7)
    volumes(cluster, "take-over", "--yes")
    volumes(cluster, "backup")


@pytest.mark.long
def test_new_target_directory_gets_the_next_copy(cluster: Cluster, client: database.Client) -> None:
    edit_inventory(cluster, target="/var/backups/kubeforge", s3={})
    cluster.up()
    cluster.on(the_volume(cluster)["node"], "systemctl start kubeforge-volume-backup", seconds=300)
    copy = the_volume(cluster)["last_copy"]
    assert cluster.on("node1", "ls /var/backups/kubeforge/volumes/pvc-*/copies").startswith(copy["id"])
    client.query("delete from rows")
    volumes(cluster, "restore", database.PVC, "--yes")
    client.check(client.acknowledged)


def test_turning_it_off_removes_the_services_and_keeps_the_copies(
    cluster: Cluster, client: database.Client
) -> None:
    edit_inventory(cluster, volumes=False)
    cluster.up()
    names = "-name '*volume-backup*' -o -name '*volume-store*' -o -name 'restic*'"
    assert (
        cluster.on(
            "node1", f"find /etc /var/cache /run/kubeforge* /opt/kubeforge/software {names}", expect=None
        )
        == ""
    )
    assert list((cluster.inventory.parent / "minio/data" / minio.BUCKET).glob("test/volumes/pvc-*/copies/*"))
    eventually(lambda: cluster.kubeforge("status", expect=None).returncode == 0, what="a healthy status")
    client.check(client.acknowledged)
