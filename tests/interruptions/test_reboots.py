"""What `reboot` does about machines that need none, do not come back, or were cordoned."""

import pytest

from control_plane.api import meta
from tests.interruptions.operations import Operation
from tests.interruptions.sites import run_with_output


def boot_counts(site):
    return [int(machine.boot.partition("/")[2]) for machine in site.machines.values()]


def cordoned(site):
    nodes = (obj for obj in site.cluster.objects() if obj["kind"] == "Node")
    return [meta.name_of(node) for node in nodes if node["spec"].get("unschedulable")]


def test_reboot_stops_at_a_broken_machine_and_continues_without_rebooting_it_again(harness):
    with harness.site(Operation()) as site:
        site.machines["w1"].write("run/boots-badly", "kube-proxy")
        for _ in range(2):
            code, output = run_with_output(site, "reboot workers --yes --timeout 5s")
            assert code == 8 and "kube-proxy on w1 does not work" in output, output
            assert (boot_counts(site), cordoned(site)) == ([0, 1, 0], ["w1"])
            site.replace_admin_host()
        code, output = run_with_output(site, "reboot cp1 --yes")
        assert code == 9 and "finish it with: kubeforge reboot workers" in output, output
        site.machines["w1"].systemctl("start", "kube-proxy")
        assert site.run("reboot workers --yes").code == 0, site.output()
        assert (boot_counts(site), cordoned(site), site.cluster.violations()) == ([0, 1, 1], [], [])


@pytest.mark.tier3
def test_only_machines_that_need_it_are_rebooted_after_a_confirmation(harness):
    with harness.site(Operation()) as site:
        assert "No machine needs a reboot" in run_with_output(site, "reboot --needed")[1]
        site.machines["w2"].write("run/reboot-required", "")
        code, output = run_with_output(site, "reboot --needed")
        assert code == 3 and "w2: reboot, because an updated package requests it" in output, output
        assert site.run("reboot --needed --yes").code == 0, site.output()
        assert boot_counts(site) == [0, 0, 1]


@pytest.mark.tier3
def test_reboot_that_harms_a_workload_is_refused(harness):
    with harness.site(Operation(preparation=("run_bare_pod",))) as site:
        code, output = run_with_output(site, "reboot w2 --yes")
        assert code == 4 and "kubeforge reboot w2 --allow-downtime" in output, output
        assert (boot_counts(site), cordoned(site)) == ([0, 0, 0], [])


@pytest.mark.tier3
def test_cancel_undoes_only_the_reboots_own_cordon(harness):
    with harness.site(Operation(preparation=("cordon_cp1",))) as site:
        site.kill_after("reboot w2 --yes", "api PATCH /api/v1/nodes/w2")
        code, output = run_with_output(site, "status")
        assert code == 8 and "kubeforge reboot w2" in output, output
        assert site.run("reboot --cancel").code == 0, site.output()
        assert (boot_counts(site), cordoned(site), site.run("status").code) == ([0, 0, 0], ["cp1"], 0)
