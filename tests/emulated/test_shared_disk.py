"""One real iSCSI disk and two emulated nodes: a rolling update, and a node that is cut off. Needs root."""

import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.emulated import emulated_machine
from tests.parity.implementations import ROOT, running_process

_UNSHARE = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


def test_read_write_once_disk_is_on_one_node_at_a_time_and_keeps_its_data(tmp_path: Path) -> None:
    has_programs = all(map(shutil.which, ("iscsid", "tgtd", "udevadm", "etcd")))
    if os.geteuid() != 0 or not has_programs or emulated_machine.find_kernel_with_module("iscsi_tcp") is None:
        pytest.skip(
            "needs root, open-iscsi, tgt, udev, etcd, qemu-system-x86_64, busybox and a Debian kernel"
        )
    program = ["env", f"--chdir={ROOT}", sys.executable, "-m", "tests.emulated.shared_disk", tmp_path]
    log = tmp_path / "test.log"
    with running_process([*_UNSHARE, *program], log) as process:
        assert process.wait(2400) == 0, f"See {tmp_path}:\n{log.read_text()[-4000:]}"
