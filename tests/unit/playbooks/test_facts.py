"""Detection of the hugetlb cgroup controller, and of the need for runc's AppArmor profile."""

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import facts

from kubeforge.config import runtimes


@pytest.mark.parametrize(("controllers", "found"), [("cpu hugetlb pids\n", True), ("cpu pids\n", False)])
def test_hugetlb_is_detected_from_cgroup_v2_controller_list(tmp_path, controllers, found):
    (tmp_path / "cgroup.controllers").write_text(controllers)
    assert facts.has_hugetlb(str(tmp_path)) is found


def test_hugetlb_on_cgroup_v1_requires_mounted_hierarchy(tmp_path):
    (tmp_path / "unified").mkdir()
    (tmp_path / "unified/cgroup.controllers").write_text("hugetlb\n")  # runc does not use it in hybrid mode
    assert not facts.has_hugetlb(str(tmp_path))
    (tmp_path / "hugetlb").mkdir()
    assert not facts.has_hugetlb(str(tmp_path))
    (tmp_path / "hugetlb/hugetlb.2MB.limit_in_bytes").touch()
    assert facts.has_hugetlb(str(tmp_path))


@pytest.mark.parametrize(
    ("restricted", "profile", "is_needed"),
    [("1", "runc (unconfined)", True), ("0", "runc (unconfined)", False), ("1", "runc (enforce)", False)],
)
def test_runc_needs_the_hosts_profile_where_unconfined_processes_are_restricted(
    tmp_path, restricted, profile, is_needed
):
    assert not facts.needs_runc_profile(str(tmp_path))
    for name, text in (
        ("proc/sys/kernel/apparmor_restrict_unprivileged_unconfined", f"{restricted}\n"),
        ("sys/kernel/security/apparmor/profiles", f"crun (unconfined)\n{profile}\nwho (enforce)\n"),
    ):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    assert facts.needs_runc_profile(str(tmp_path)) is is_needed


def test_nvidia_runtime_is_found_where_preflight_looks_for_it(tmp_path):
    assert facts.NVIDIA_PATHS == runtimes.NVIDIA_PATHS
    program = tmp_path / "usr/bin/nvidia-container-runtime"
    program.parent.mkdir(parents=True)
    program.touch(0o644)
    assert facts.nvidia_runtime(str(tmp_path)) == ""
    program.chmod(0o755)
    assert facts.nvidia_runtime(str(tmp_path)) == "/usr/bin/nvidia-container-runtime"
