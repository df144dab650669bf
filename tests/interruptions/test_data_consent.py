"""Only --allow-data-loss destroys the only copy of a volume."""

import json

from control_plane.api import meta
from kubeforge.membership import removal
from kubeforge.remote_state import revisions
from kubeforge.state import journal, revocations
from tests.interruptions import hosting, operations, volumes, workloads
from tests.interruptions.sites import run_with_output

LEDGER = operations.OPERATIONS["volume-move"]
STOPPED = LEDGER._replace(preparation=("stop_ledger", lambda site: site.settle()))
BOTH = set(workloads.LEDGER_VOLUMES.values())


def on_disk(site, node="w2"):
    return {path.parent.name for path in site.machines[node].path(volumes.DIRECTORY).glob("pvc-*/rows")}


def live_volumes(site):
    return BOTH & {meta.name_of(obj) for obj in site.cluster.objects() if not meta.is_deleting(obj)}


def test_volumes_of_a_stopped_workload_need_the_flag_and_the_plan_names_them_first(harness):
    with harness.site(STOPPED) as site:
        site.operation = STOPPED._replace(workers=("w1",))
        code, output = run_with_output(site, "plan")
        first_row = output.partition("\neffect on workloads\n")[2].splitlines()[0]
        assert code == 2 and "data lost   PersistentVolumeClaim shop/rows, 1Mi on w2" in first_row, output
        assert "Once the data is safe, apply them with: kubeforge up\n" in output
        output = run_with_output(site, "plan -o json")[1]
        assert json.loads(output[output.index("\n{\n") :])["effects"]["loses_data"]
        for command in ("up --yes --allow-downtime", "remove w2 --yes --allow-downtime"):
            code, output = run_with_output(site, command)
            assert code == 4 and output.index("--move-volumes") < output.index("--allow-data-loss"), output
            assert on_disk(site) == BOTH and not revocations.read(site.state) and not journal.read(site.state)
        assert site.run("up --yes --allow-data-loss").code == 0, site.output()
        assert (on_disk(site), live_volumes(site)) == (set(), set())


def test_force_revokes_the_credentials_and_keeps_the_data(harness):
    with harness.site(LEDGER) as site:
        code, output = run_with_output(site, "remove w2 --yes --force")
        assert code == 4 and "the credentials of w2 are revoked, and no data was destroyed" in output, output
        assert revocations.read(site.state)["w2"].is_removed and on_disk(site) == BOTH
        assert site.run("up").code == 0, site.output()
        assert not revocations.read(site.state)["w2"].is_removed and live_volumes(site) == BOTH


def test_remove_asks_for_the_passphrase_of_the_shared_state_before_it_destroys(harness):
    with harness.site(STOPPED) as site:
        (passphrase := site.directory / "passphrase").write_text(volumes.PASSPHRASE)
        assert site.run("state push").code == 0 and revisions.read(site.state).revision.sealed, site.output()
        passphrase.unlink()
        code, output = run_with_output(site, "remove w2 --yes --allow-data-loss")
        assert code == 9 and "no passphrase is set" in output and on_disk(site) == BOTH, output


def test_retained_volume_stays_on_the_users_own_machine(harness):
    with harness.site(STOPPED._replace(preparation=(*STOPPED.preparation, "retain_rows"))) as site:
        code, output = run_with_output(site, "remove w2 --yes")
        assert code == 4 and "shop/log" in output and "shop/rows" not in output, output
        code, output = run_with_output(site, "remove w2 --yes --allow-data-loss")
        assert code == 0 and "because the reclaim policy is Retain" in output, output
        assert on_disk(site) == live_volumes(site) == {workloads.LEDGER_VOLUMES["rows"]}


def test_volume_that_appears_during_the_drain_stops_the_removal(harness, monkeypatch):
    remove_machines = removal.remove_machines
    with harness.site(LEDGER._replace(preparation=(operations.MOVE,))) as site:

        def create_volume_first(*arguments, **options):
            site.cluster.act("create_late_volume")
            return remove_machines(*arguments, **options)

        monkeypatch.setattr(removal, "remove_machines", create_volume_first)
        code, output = run_with_output(site, "remove w2 --yes")
        assert code == 4 and "shop/late" in output and not revocations.read(site.state), output


def test_remove_decides_before_it_moves_volumes(harness):
    with harness.site(LEDGER) as site:
        code, output = run_with_output(site, "remove w1 w2 --move-volumes --yes")
        assert code == 4 and "local volume data is on w1" in output and "is on w2" not in output, output
        assert on_disk(site) == BOTH


def test_watch_restarts_and_then_reports_a_machine_with_volumes(harness, monkeypatch):
    with harness.site(LEDGER) as site:
        hosting.install(monkeypatch)
        (site.directory / "outage").write_text("w2")
        output = run_with_output(site, "watch")[1]
        assert output.count("w2 is powered off") == 1, output
        assert "w2 is unhealthy and is not replaced: that would destroy PersistentVolumeClaim shop/" in output
        assert on_disk(site) == live_volumes(site) == BOTH and not revocations.read(site.state)


def test_watch_replaces_a_machine_without_volumes(harness, monkeypatch):
    with harness.site(LEDGER._replace(preparation=(operations.MOVE,))) as site:
        hosting.install(monkeypatch)
        (site.directory / "outage").write_text("w2")
        output = run_with_output(site, "watch")[1]
        assert "w2: unhealthy; replacing" in output and not site.machines["w2"].is_off, output


def test_rollback_keeps_the_record_of_an_unfinished_move(harness):
    with harness.site(LEDGER._replace(release="1.1.0+bbbbbbbb", preparation=("up --yes",))) as site:
        site.kill_after(operations.MOVE, f"api DELETE /api/v1/persistentvolumes/{min(BOTH)}")
        site.machines["cp1"].systemctl("stop", "kube-apiserver")
        site.cluster.follow_machines()
        assert site.run("rollback --yes").code == 0, site.output()
        site.operation = LEDGER
        assert site.run("volumes resume").code == 0, site.output()
        assert on_disk(site, "w1") == live_volumes(site) == BOTH
