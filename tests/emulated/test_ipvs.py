"""Runs the IPVS mode tests in an emulated machine, for computers whose kernel lacks IPVS."""

import re
import shutil
from pathlib import Path

import pytest

from tests.component.kube_proxy.node_with_pods import has_ipvs
from tests.emulated import emulated_machine


@pytest.mark.skipif(has_ipvs(), reason="the kernel has IPVS: the tests run here")
def test_ipvs_mode_suite_passes_in_emulated_machine(tmp_path: Path) -> None:
    kernel = emulated_machine.find_kernel_with_module("ip_vs")
    if kernel is None or not shutil.which("ipvsadm"):
        pytest.skip("needs ipvsadm, qemu-system-x86_64, busybox and in /boot a kernel with the module ip_vs")
    tests = "tests/component/kube_proxy/test_kube_proxy_ipvs.py"
    script = emulated_machine.pytest_script(tests, modules=("br_netfilter", "ip_vs"))
    output = emulated_machine.run(kernel, script, tmp_path, seconds=600)
    assert re.search(r"^=+ \d+ passed in ", output, re.MULTILINE), output
