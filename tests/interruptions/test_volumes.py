"""What `plan`, `remove`, `restore` and `rollback` do about local volumes."""

import json
import shutil

import pytest

from control_plane.api import meta
from control_plane.lib.volume_copies import messages, records
from kubeforge.membership import removal
from tests.interruptions import operations, volumes, workloads
from tests.interruptions.operations import OPERATIONS
from tests.interruptions.sites import run_with_output

pytestmark = pytest.mark.tier3
MOVE = OPERATIONS["volume-move"]


def rows_on(site, node):
    return {path.parent.name for path in site.machines[node].path(volumes.DIRECTORY).glob("pvc-*/rows")}


def test_plan_shows_the_move_that_saves_a_leaving_nodes_volumes(harness):
    with harness.site(MOVE) as site:
        assert "local volumes" not in run_with_output(site, "plan")[1]
        site.operation = MOVE._replace(workers=("w1",))
        code, output = run_with_output(site, "plan")
        assert code == 2 and "first run: kubeforge remove w2 --move-volumes" in output, output
        output = run_with_output(site, "plan -o json")[1]
        lines = json.loads(output[output.index("\n{\n") :])["volumes"]
        preview = run_with_output(site, "volumes move --node w2 --dry-run")[1]
        assert lines[1:] == preview.splitlines()[2:] and "downtime    about" in lines[-1]
        assert "KiB) from w2 to w1" in lines[1]
        assert site.run("remove w2 --move-volumes --yes").code == 0, site.output()
        assert rows_on(site, "w1") == set(workloads.LEDGER_VOLUMES.values())


@pytest.mark.parametrize(
    ("workers", "expected"), [(("w1", "w2"), 4), (("w1",), 2)], ids=["listed", "left-out"]
)
def test_plan_shows_the_age_of_a_lost_nodes_copies(harness, workers, expected):
    with harness.site(MOVE._replace(preparation=("volumes backup", "report_w2_not_ready"))) as site:
        site.machines["w2"].write("run/unreachable", "yes")
        site.operation = MOVE._replace(workers=workers)
        code, output = run_with_output(site, "plan")
        assert code == expected and output.count("data lost   the writes of the last") == 2, output


def test_status_fails_once_the_target_cannot_give_a_copy_back(harness):
    with harness.site(MOVE) as site:
        code, output = run_with_output(site, "status")
        assert code == 0 and "No copy yet: PVC shop/log, PVC shop/rows" in output, output
        assert site.run("volumes backup").code == 0, site.output()
        code, output = run_with_output(site, "status")
        assert code == 0 and "Last copy of PVC shop/rows: 2" in output, output
        target = site.machines["cp1"].path(volumes.TARGET)
        (target / workloads.LEDGER_VOLUMES["rows"] / "key-id").unlink()
        shutil.rmtree(target / workloads.LEDGER_VOLUMES["log"])
        code, output = run_with_output(site, "status -o json")
        document = json.loads(output[output.index("\n{\n") :])
        assert code == 8 and "PVC shop/rows on w2 cannot be decrypted" in document["problems"][0]
        assert [volume["last_copy"] for volume in document["volume_backups"]] == [None, None]


def test_commands_that_could_lose_a_volume_wait_for_its_transfer(harness):
    with harness.site(MOVE._replace(preparation=("backup {directory}/backup.tar",))) as site:
        site.kill_after(operations.MOVE, "w1 volume activate rows")
        site.operation = MOVE._replace(workers=("w1",))
        restore = "restore {directory}/backup.tar --yes"
        for command in ("rollback", restore, "remove w1 --yes --force", "up --yes --allow-downtime"):
            code, output = run_with_output(site, command)
            assert code == 9 and "finish it with kubeforge volumes resume" in output, output
        assert rows_on(site, "w2") == set(workloads.LEDGER_VOLUMES.values())
        # `resume` needs the API, so a restore that brings it back must not wait.
        site.operation = MOVE
        site.machines["cp1"].systemctl("stop", "kube-apiserver")
        site.cluster.follow_machines()
        code, output = run_with_output(site, restore)
        assert code == 0 and "Moved PVC shop/rows, PVC shop/log to w1" in output, output
        assert rows_on(site, "w1") == set(workloads.LEDGER_VOLUMES.values())


@pytest.mark.parametrize("moment", ["retire", "cordon"])
def test_remove_moves_a_volume_that_is_created_meanwhile(harness, monkeypatch, moment):
    """A pod is scheduled to w2 during the moves, or just before the node is cordoned."""
    owner, name = (volumes.Programs, "answer") if moment == "retire" else (removal, "remove_machines")
    original = getattr(owner, name)
    with harness.site(MOVE) as site:

        def create_volume_first(*arguments, **options):
            is_due = moment == "cordon" or isinstance(arguments[2], messages.Retire)
            if is_due and not site.machines["cp1"].read("run/created"):
                site.machines["cp1"].write("run/created", "yes")
                site.machines["w2"].write(f"{volumes.DIRECTORY}/{workloads.LATE_VOLUME}/rows", "late")
                site.cluster.act("create_late_volume")
            return original(*arguments, **options)

        monkeypatch.setattr(owner, name, create_volume_first)
        assert site.run("remove w2 --move-volumes --yes").code == 0, site.output()
        assert rows_on(site, "w1") == {*workloads.LEDGER_VOLUMES.values(), workloads.LATE_VOLUME}
        (pv,) = (obj for obj in site.cluster.objects() if meta.name_of(obj) == workloads.LATE_VOLUME)
        assert records.node_of(pv) == "w1" and not meta.is_deleting(pv)


@pytest.mark.parametrize("command", ["up", "volumes resume"])
def test_interrupted_restore_remembers_the_volumes_that_lack_their_files(harness, command):
    restore = "restore {directory}/backup.tar --yes"
    with harness.site(MOVE._replace(preparation=("volumes backup", "backup {directory}/backup.tar"))) as site:
        shutil.rmtree(site.machines["w2"].path(volumes.DIRECTORY))
        site.kill_after(restore, "w2 volume stage rows")
        code, output = run_with_output(site, "status")
        assert code and "The restore of the missing volumes was interrupted" in output, output
        assert site.run(command).code == 0, site.output()
        assert rows_on(site, "w2") == set(workloads.LEDGER_VOLUMES.values())
        site.settle()
        assert site.run("status").code == 0, site.output()
