"""The code of 0.7.0 installs the cluster and is killed, and this one continues. And back again."""

import contextlib
import json
import os
import signal

import pytest

from tests.interruptions import cases, effects, points, released
from tests.interruptions.operations import MIGRATE, OPERATIONS, RELEASE, Operation
from tests.interruptions.sites import run_with_output

pytestmark = pytest.mark.tier3
IDENTITY = "etc/kubeforge/machine.json"
RESTORE = OPERATIONS["restore"]
OLDER_OPERATIONS = OPERATIONS | {"upgrade": Operation(release="0.7.0+11111111")}


@pytest.fixture(scope="module")
def older(tmp_path_factory):
    if os.geteuid() != 0:
        pytest.skip("needs root for the machines' chroots")
    directory = tmp_path_factory.mktemp("released")
    with contextlib.closing(released.Installer(directory / "release")) as installer:
        yield cases.Harness(directory, installer)


def succeed(site, *commands):
    for command in commands:
        assert site.run(command).code == 0, site.output()


def use_this_release(site):
    site.older, site.operation = None, site.operation._replace(release=RELEASE)


def unfinished_commands(site):
    output = run_with_output(site, "status -o json")[1]
    return [entry["command"] for entry in json.loads(output[output.index("\n{\n") :])["unfinished"]]


def end_state(harness, site):
    """A saved release shows when the upgrade came. The firewall only seems to read the services' tree."""
    return {
        key: text
        for key, text in harness.end_state(site).items()
        if "/opt/kubeforge/releases/" not in key and not key.endswith("runs kubeforge-firewall")
    }


@pytest.mark.parametrize(
    ("operation", "point", "admin_host", "named"),
    [
        ("settings", "w1 files /etc/systemd/system/kubelet.service #1", "same", "up"),
        ("upgrade", "w1 runtime #1", "same", "up"),
        ("service-cidr", "api PUT /api/v1/namespaces/shop/services/gitops #1", "new", "up"),
        ("rotate-ca", "cp1 unit kube-apiserver #2", "new", "rotate ca"),
        ("rotate-service-accounts", "state write pki/sa.key #1", "same", "rotate service-accounts"),
        ("rotate-encryption", "cp1 unit kube-apiserver #2", "new", "rotate encryption"),
        ("remove", "w2 reset #1", "new", "remove w2"),
        ("restore", "cp1 datastore switch #1", "same", "restore {directory}/backup.tar"),
    ],
)
def test_killed_operation_of_release_0_7_ends_as_if_it_had_finished(
    older, operation, point, admin_host, named
):
    with older.site(OLDER_OPERATIONS[operation]) as site:
        run = site.run(site.operation.command)
        assert run.code == 0, site.output()
        use_this_release(site)
        succeed(site, "up")
        expected = end_state(older, site)
    with older.site(OLDER_OPERATIONS[operation]) as site:
        position = points.Position(points.distinct_points(run.writes, "same"))
        killed = site.run(site.operation.command, effects.Interruptions(position, {point}, "after"))
        assert killed.code == -signal.SIGKILL, site.output()
        use_this_release(site)
        if admin_host == "new":
            site.replace_admin_host()
        assert unfinished_commands(site) == [f"kubeforge {named.format(directory=site.directory)}"]
        assert site.run("plan").code == 2, site.output()
        succeed(site, *dict.fromkeys((site.operation.command, "up", "status")))
        found = end_state(older, site)
        if operation == "service-cidr":  # This release took part in it, so it cannot be rolled back.
            assert found.pop("state files/_journal/lasting-change.json")
        if operation == "rotate-encryption":  # That release deletes the old key.
            assert found.pop("state pki/encryption-retired.yaml")
        assert [*cases.differences(expected, found), *site.cluster.violations()] == []


@pytest.mark.parametrize(
    "commands",
    [
        ["up", "backup {directory}/backup.tar", "rollback --yes"],
        [("up", "w1 runtime")],
        ["up", ("rollback --yes", "w1 rollback")],
        ["up", ("remove w2 --yes", "api PATCH /api/v1/nodes/w2"), "rollback --yes"],
    ],
    ids=["rollback", "killed-upgrade", "killed-rollback", "killed-removal"],
)
def test_release_0_7_takes_the_cluster_back_from_the_state_that_this_one_has_shared(older, commands):
    with older.site(Operation()) as site:
        expected = end_state(older, site)
        use_this_release(site)
        for command in commands:
            if isinstance(command, str):
                succeed(site, command)
            else:
                site.kill_after(*command)
        site.older = older.older
        site.replace_admin_host()
        succeed(site, "up", "status")
        if (site.directory / "backup.tar").exists():
            succeed(site, RESTORE.command)
        assert [*cases.differences(expected, end_state(older, site)), *site.cluster.violations()] == []


def test_rollback_is_refused_after_a_migration_and_the_older_up_keeps_the_new_range(older):
    def service_range():
        return site.machines["cp1"].flag("kube-apiserver", "service-cluster-ip-range")

    with older.site(OPERATIONS["service-cidr"]) as site:
        use_this_release(site)
        succeed(site, MIGRATE)
        site.replace_admin_host()
        code, output = run_with_output(site, "rollback --yes")
        assert service_range() == "10.97.0.0/16"
        assert code and f"run kubeforge up with release {released.NAME}" in output, output
        site.older = older.older
        succeed(site, "up", "status")
        assert service_range() == "10.97.0.0/16" and site.cluster.violations() == []
        assert all(released.NAME in machine.read(IDENTITY) for machine in site.machines.values())


def test_bad_setting_of_a_killed_rollout_does_not_get_past_the_upgrades_first_wave(older):
    with older.site(OPERATIONS["bad-setting"]) as site:
        site.kill_after("up", "cp1 unit kube-proxy")
        use_this_release(site)
        assert site.run("up").code == 8, site.output()
        assert site.cluster.violations() == []
        assert not any(machine.problem("kube-proxy") for machine in site.machines.values())


def test_rollback_leaves_no_killed_rollout_that_would_bring_this_releases_files_back(older):
    with older.site(Operation()) as site:
        use_this_release(site)
        succeed(site, "up")
        site.operation = OPERATIONS["settings"]
        site.kill_after("up", "cp1 unit kubelet")
        succeed(site, "rollback --yes")
        site.older, site.operation = older.older, Operation()
        succeed(site, "status")
        code, output = run_with_output(site, "up")
        assert code == 0 and "changed: Check for an interrupted rollout" not in output, output
