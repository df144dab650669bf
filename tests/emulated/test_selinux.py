"""Preflight and volume labels, in an emulated machine whose kernel has SELinux and a small policy."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kubeforge.preflight import facts, selinux
from kubeforge.ssh import shell
from tests.emulated import emulated_machine

_ROOT = Path(__file__).parents[2]
#: In the Common Intermediate Language: it knows containers' files, and forbids nothing.
_POLICY = """
(handleunknown allow)
(mls true)
(class process (transition dyntransition))
(classorder (process))
(sensitivity s0)
(sensitivityorder (s0))
(category c0) (category c1) (category c2)
(categoryorder (c0 c1 c2))
(sensitivitycategory s0 (range c0 c2))
(level low (s0))
(level high (s0 (range c0 c2)))
(levelrange whole (low high))
(role system_r)
(role object_r)
(type container_t)
(type container_file_t)
(roletype system_r container_t)
(roletype object_r container_file_t)
(user system_u)
(userrole system_u system_r)
(userrole system_u object_r)
(userlevel system_u low)
(userrange system_u whole)
(allow container_t self (process (transition)))
(context processes (system_u system_r container_t whole))
(context files (system_u object_r container_file_t (low low)))
(sid kernel) (sid security) (sid unlabeled) (sid fs) (sid file)
(sidorder (kernel security unlabeled fs file))
(sidcontext kernel processes)
(sidcontext security files) (sidcontext unlabeled files) (sidcontext fs files) (sidcontext file files)
(fsuse trans tmpfs files)
"""
_LOAD_POLICY = """
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONPYCACHEPREFIX={cache}
mount -t selinuxfs selinuxfs /sys/fs/selinux
cat {policy} > /sys/fs/selinux/load
mkdir -p /etc/selinux/small/contexts
echo SELINUXTYPE=small > /etc/selinux/config
echo 'file = "system_u:object_r:container_file_t:s0"' > /etc/selinux/small/contexts/lxc_contexts
"""


def _run_with_policy(script: str, tmp_path: Path) -> str:
    kernel = emulated_machine.find_kernel_with_module("overlay")
    if kernel is None or not shutil.which("secilc") or not Path("/usr/sbin/setenforce").exists():
        pytest.skip(
            "needs secilc, selinux-utils, qemu-system-x86_64, busybox and in /boot a kernel of Debian's"
        )
    text, policy = tmp_path / "policy.cil", tmp_path / "policy"
    text.write_text(_POLICY)
    subprocess.run(
        ["secilc", "--policyvers=33", f"--output={policy}", "--filecontext=/dev/null", text], check=True
    )
    script = _LOAD_POLICY.format(cache=sys.pycache_prefix or "", policy=policy) + script
    return emulated_machine.run(kernel, script, tmp_path, seconds=600, options="security=selinux")


def test_volume_files_get_selinux_label_of_pod(tmp_path: Path) -> None:
    output = _run_with_policy(f"cd {_ROOT}; {sys.executable} -m tests.emulated.labelled_volumes", tmp_path)
    assert "all labels are right" in output, output


def test_preflight_sees_enforcing_selinux_until_its_remedy_has_run(tmp_path: Path) -> None:
    steps = (
        "echo SELINUX=enforcing >>/etc/selinux/config; setenforce 1",
        selinux.SET_PERMISSIVE_NOW,
        selinux.SET_PERMISSIVE_AT_BOOT,
    )
    # The VM has this computer's files, which may say that it is a container.
    script = "rm -f /.dockerenv\n" + "".join(
        f"{step}\necho next step\n{shell.render(selinux.SCRIPT)}" for step in steps
    )
    output = _run_with_policy(script, tmp_path)
    assert [facts.parse(text).selinux_enforcement for text in output.split("next step")[1:]] == [
        selinux.Enforcement(now=True, by_config=True),
        selinux.Enforcement(by_config=True),
        selinux.Enforcement(),
    ], output
