"""A machine's side of patching, on a VM without a cluster: it is rebooted once, into its new kernel."""

import contextlib
from pathlib import Path

from kubeforge.providers.libvirt.virsh import Virsh
from kubeforge.rollout import boots, machine_updates
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from tests.e2e.cluster import eventually
from tests.vm import machine


def test_kernel_update_is_found_installed_and_booted(virsh: Virsh, directory: Path) -> None:
    with machine.define_vm_cluster(virsh, directory, "kernel", "10.79.202", {}) as vm:
        inventory, state = vm.create(), states.ClusterState(vm.state)
        (node,) = inventory.machines
        old_kernel, old_boot = vm.run_shell("uname -r"), boots.read(node, state)

        def read(selection: machine_updates.Selection = "") -> machine_updates.Report:
            reports = machine_updates.read(inventory, [node], state, selection, refreshes=bool(selection))
            print(report := reports[node.name], flush=True)
            assert not (report.error or report.lists_problem)
            return report

        def has_rebooted() -> bool:
            with contextlib.suppress(ssh.Unreachable):
                return boots.end(node, state, old_boot) != old_boot
            return False

        found = read("cluster")
        assert "linux-image-cloud-amd64" in found.loaded_at_boot and not (found.kernel or found.is_requested)
        assert not machine_updates.install(inventory, node, state, "cluster").error
        installed = read()
        assert f"linux-image-{installed.kernel}" in found.updates and installed.is_requested
        eventually(has_rebooted, seconds=machine.SLOW, what="the reboot")
        assert old_kernel != vm.run_shell("uname -r") == installed.kernel
        after = read()
        assert not after.reboot_reason() and "linux-image-cloud-amd64" not in after.waiting
