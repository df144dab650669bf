"""A machine is rebooted only for a newer kernel that it would boot."""

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import running_code, updates

PI = "6.12.25+rpt-rpi-2712 6.12.25+rpt-rpi-v8"
RHEL = "5.14.0-427.13.1.el9_4.x86_64"


@pytest.mark.parametrize(
    ("running", "installed", "expected"),
    [
        ("6.12.25+rpt-rpi-2712", PI, ""),
        ("6.12.25+rpt-rpi-v8", PI, ""),
        ("6.1.0-rpi7-rpi-2712", f"6.1.0-rpi7-rpi-2712 {PI}", "6.12.25+rpt-rpi-2712"),
        ("6.1.0-9-cloud-amd64", "6.1.0-9-cloud-amd64 6.1.0-18-cloud-amd64", "6.1.0-18-cloud-amd64"),
        ("6.1.0-18-amd64", "6.1.0-18-amd64 6.12.41+deb13-amd64", "6.12.41+deb13-amd64"),
        ("6.12.41+deb13-amd64", "6.12.9+deb13-amd64 6.12.41+deb13+1-amd64", "6.12.41+deb13+1-amd64"),
        ("6.1.0-18-amd64", "6.1.0-18-amd64 6.1.0-19-rt-amd64", ""),
        ("6.6.87.2-microsoft-standard-WSL2", "", ""),
        (RHEL, f"{RHEL} 0-rescue-9f2c 5.14.0-503.11.1.el9_5.x86_64+debug", ""),
        (RHEL, f"{RHEL} 5.14.0-503.11.1.el9_5.x86_64", "5.14.0-503.11.1.el9_5.x86_64"),
        ("6.4.0-150600.21-default", "6.4.0-150600.23.7-default", "6.4.0-150600.23.7-default"),
    ],
)
def test_only_a_newer_kernel_of_the_running_flavor_counts(
    tmp_path, monkeypatch, running, installed, expected
):
    monkeypatch.setattr(running_code, "BOOT", str(tmp_path))
    for release in installed.split():
        (tmp_path / f"vmlinuz-{release}").touch()
    assert running_code.newer_kernel(running) == expected


def test_unit_restarts_for_its_package_also_after_an_interrupted_update(monkeypatch):
    programs = {"haproxy": "/usr/sbin/haproxy (deleted)", "containerd": "/usr/bin/containerd"}
    monkeypatch.setattr(updates, "_program_of", lambda name: programs.get(name, ""))
    units = ["etcd", "haproxy", "kube-apiserver", "containerd"]
    assert updates.units_to_restart(["runc", "etcd-server"], units) == ["etcd", "haproxy"]
