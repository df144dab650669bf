"""Every cluster is backed up, and `status` says what the machine really has."""

import datetime
import json
import shutil

import pytest

from kubeforge.state import encryption_keys
from tests.interruptions import backups, end_state, volumes
from tests.interruptions.operations import Operation
from tests.interruptions.sites import run_with_output

S3 = {
    "target": "s3://backups/test",
    "s3": {"endpoint": "http://127.0.0.1:9", "access_key": "a", "secret_key": "b"},
}


def files(site):
    return sorted(site.machines["cp1"].path(backups.DIRECTORY).glob("*.tar"))


def status(site):
    code, output = run_with_output(site, "status -o json")
    return code, json.loads(output[output.index("{") :])


def test_first_up_takes_a_backup_and_later_ones_replace_only_what_is_missing_overdue_or_damaged(harness):
    def remove(site):
        shutil.rmtree(site.machines["cp1"].path(backups.DIRECTORY))

    def age(site):
        remove(site)
        backups.run_timer(
            site.machines["cp1"], datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=26)
        )

    def truncate(site):
        files(site)[-1].write_bytes(files(site)[-1].read_bytes()[:20000])

    with harness.site(Operation()) as site:
        (first,) = files(site)
        code, document = status(site)
        assert (code, document["last_backup"]["file"]) == (0, f"cp1:/{backups.DIRECTORY}/{first.name}")
        for harm, message in (
            (remove, "There is no backup in"),
            (age, "is overdue"),
            (truncate, "is damaged"),
        ):
            harm(site)
            code, document = status(site)
            assert code == 8 and message in document["problems"][0], document
            assert site.run("up").code == 0 and status(site)[0] == 0, site.output()


def test_rotation_backs_up_and_older_backups_need_the_retired_key(harness):
    with harness.site(Operation()) as site:
        files(site)[0].unlink()  # It is older than the first Secret.
        backups.run_timer(site.machines["cp1"])
        (first,) = files(site)
        assert site.run("rotate encryption").code == 0, site.output()
        (second,) = set(files(site)) - {first}
        second.unlink()
        site.replace_admin_host()
        code, document = status(site)
        assert code == 0 and document["backups"] == [f"cp1:/{backups.DIRECTORY}/{first.name}"]
        assert site.run(f"restore {document['backups'][0]} --yes").code == 0, site.output()
        encryption_keys.retired_file(site.state).unlink()
        code, document = status(site)
        assert (code, document["backups"]) == (8, []) and "No key" in document["problems"][0]


@pytest.mark.parametrize("schedule", [False, ""], ids=["off", "empty"])
def test_backups_can_be_turned_off(harness, schedule):
    with harness.site(Operation(settings={"backup": {"schedule": schedule}})) as site:
        assert site.run("up").code == 0, site.output()
        assert "cluster-backup.timer" not in site.machines["cp1"].running()
        files(site)[0].unlink()
        code, document = status(site)
        assert (code, document["last_backup"]) == (0, None) and "Scheduled backups are off." in document[
            "notes"
        ]


def test_s3_needs_a_passphrase_before_any_change_and_a_target_that_responds(harness):
    with harness.site(Operation(settings={"backup": S3})) as site:
        before = end_state.keys_in(site.directory), site.machines["cp1"].running()
        code, output = run_with_output(site, "up")
        assert code == 3 and "need a passphrase" in output, output
        assert before == (end_state.keys_in(site.directory), site.machines["cp1"].running())
        (site.directory / "passphrase").write_text(volumes.PASSPHRASE)
        code, output = run_with_output(site, "up")
        assert code == 7 and "cp1 cannot read the backup target: s3://backups/test" in output, output
        assert status(site)[0] == 8
