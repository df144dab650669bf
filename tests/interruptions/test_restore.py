"""A restore keeps the running pods, and the real controllers take them back to the backup's state."""

import pytest

from control_plane.api import meta
from tests.interruptions import effects, invariants, points
from tests.interruptions.operations import OPERATIONS

RESTORE = OPERATIONS["restore"]


def pods(site, *apps):
    return [
        obj
        for obj in site.cluster.objects()
        if obj["kind"] == "Pod" and meta.labels_of(obj).get("app") in apps
    ]


def uids(site, *apps):
    return set(map(meta.uid_of, pods(site, *apps)))


def restore(site, interruptions=None):
    """Return the exit code and the output."""
    output = site.directory / "output"
    start = len(output.read_text())
    return site.run(RESTORE.command, interruptions).code, output.read_text()[start:]


@pytest.mark.parametrize("api", ["up", "down"])
def test_restore_keeps_restarted_pods_and_rolls_back_the_changed_ones(harness, api):
    with harness.site(RESTORE) as site:
        unchanged = uids(site, "database", "report", "old")
        if api == "down":
            site.machines["cp1"].systemctl("stop", "kube-apiserver")
            site.cluster.follow_machines()
        started = {name: machine.running() for name, machine in site.machines.items()}
        code, output = restore(site)
        assert code == 0, output
        site.settle()
        assert site.cluster.violations() == []
        assert uids(site, "database", "report", "old") == unchanged
        web = [(pod["spec"]["containers"][0]["image"], invariants.is_ready(pod)) for pod in pods(site, "web")]
        assert web == [("app", True)] * 2
        assert not [obj for obj in site.cluster.objects() if "later" in meta.key_of(obj)]
        for name, machine in site.machines.items():
            for unit in {"kubelet", "gateway-haproxy", "cluster-dns"} & started[name].keys():
                assert machine.running()[unit] == started[name][unit], f"{unit} has restarted on {name}"
    assert "rolls back  Deployment shop/web, in a rolling update" in output
    assert "stops       Deployment later/extra, 2 pods: it is not in the backup" in output


def test_restore_shows_its_effects_before_it_asks(harness):
    with harness.site(RESTORE) as site:
        before = uids(site, "web", "extra")
        run = site.run(RESTORE.command.removesuffix(" --yes"))
        effects_text, _, question = site.output().partition("Replace all objects")
        assert run.code == 130 and "rolls back  Deployment shop/web" in effects_text and question
        assert uids(site, "web", "extra") == before


def test_restore_goes_ahead_without_an_unreachable_worker(harness):
    with harness.site(RESTORE) as site:
        site.machines["w2"].write("run/unreachable", "yes")
        code, output = restore(site)
        assert code == 0 and "w2 is unreachable, so the restore goes ahead without it" in output, output
        site.machines["w2"].path("run/unreachable").unlink()
        assert site.run("status").code == 0, site.output()


def test_failure_after_the_switch_leads_to_up_which_finishes_the_restore(harness):
    with harness.site(RESTORE) as site:
        code, output = restore(
            site, effects.Interruptions(points.FirstOccurrence(()), {"w1 restart"}, "fail")
        )
        assert code == 7 and "Finish with: kubeforge up" in output and "command again" not in output, output
        assert len(pods(site, "extra")) == 2
        assert site.run("up").code == 0, site.output()
        site.settle()
        assert (pods(site, "extra"), site.cluster.violations()) == ([], [])
        assert site.run("status").code == 0, site.output()


class Persistent(set):
    def remove(self, point):
        """The point stays pending."""


def test_restore_goes_ahead_if_a_running_cluster_cannot_provide_a_snapshot(harness):
    with harness.site(RESTORE) as site:
        failures = effects.Interruptions(
            points.FirstOccurrence(()), Persistent({"cp1 datastore save"}), "fail"
        )
        code, output = restore(site, failures)
        assert code == 0 and "every pod that is not in the backup, all at once" in output, output
        assert pods(site, "extra") == []
