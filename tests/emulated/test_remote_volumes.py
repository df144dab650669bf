"""NFS and iSCSI volumes against real servers, in an emulated machine whose kernel has both."""

import re
import shutil
from pathlib import Path

import pytest

from tests.emulated import emulated_machine

_PROGRAMS = ("exportfs", "iscsid", "tgtd", "multipathd", "udevadm")
_MODULES = ("nfsd", "nfsv4", "iscsi_tcp", "sd_mod", "ext4", "crc32c_generic", "dm_multipath", "loop")
#: What systemd would start. Both servers are on the machine's own loopback.
_SERVICES = """
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
ip link set lo up
mkdir -p /run/lock /run/tgtd /run/rpc_pipefs /run/exported
/lib/systemd/systemd-udevd --daemon
modprobe -a {modules}
echo InitiatorName=iqn.2026-01.test:node > /etc/iscsi/initiatorname.iscsi
iscsid
tgtd
mount -t tmpfs tmpfs /run/exported
mount -t nfsd nfsd /proc/fs/nfsd
exportfs -o rw,fsid=0,no_root_squash,no_subtree_check 127.0.0.1:/run/exported
rpc.mountd --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 --grace-time 10
"""


def test_nfs_and_iscsi_suite_passes_in_emulated_machine(tmp_path: Path) -> None:
    kernel = emulated_machine.find_kernel_with_module("iscsi_tcp")
    if kernel is None or not all(map(shutil.which, _PROGRAMS)):
        pytest.skip(
            "needs nfs-kernel-server, open-iscsi, tgt, multipath-tools, udev, qemu-system-x86_64, busybox "
            "and in /boot a kernel of Debian's"
        )
    script = _SERVICES.format(modules=" ".join(_MODULES))
    script += emulated_machine.pytest_script("tests/emulated/served_volumes.py", _MODULES)
    output = emulated_machine.run(kernel, script, tmp_path, seconds=1200)
    assert re.search(r"^=+ \d+ passed in ", output, re.MULTILINE), output
