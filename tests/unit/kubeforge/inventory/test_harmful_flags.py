"""Settings that a service accepts although they harm the cluster."""

from pathlib import Path

import pytest

from kubeforge.inventory import harmful_flags, load
from tests.unit.kubeforge.inventories import host_group_yaml, load_errors, write

THREE = host_group_yaml("control_plane", "192.0.2.11", "192.0.2.12", "192.0.2.13")


def inventory_with(directory: Path, flags: str) -> Path:
    return write(directory, f"api: {{vip: 192.0.2.10}}\ncomponent_flags: {{{flags}}}", THREE)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ('etcd: {quota-backend-bytes: "8"}', "8 bytes are too few"),
        ('etcd: {max-request-bytes: "1500"}', "1500 bytes are too few"),
        ("kubelet: {hostname-override: node}", "each machine needs its own value"),
        ('kubelet: {eviction-hard: "nodefs.available<85%"}', 'to evict when 85% is used, write "15%"'),
    ],
)
def test_unworkable_component_flag_is_rejected(tmp_path: Path, flags: str, message: str) -> None:
    assert message in load_errors(inventory_with(tmp_path, flags))


def test_eviction_threshold_given_as_used_instead_of_free_is_rejected(tmp_path: Path) -> None:
    def with_threshold(text: str) -> Path:
        kubelet = f'kubelet: {{eviction_hard: {{nodefs.available: "{text}"}}}}'
        return write(
            tmp_path, "", f"control_plane: {{hosts: {{cp1: {{ansible_host: 192.0.2.11, {kubelet}}}}}}}"
        )

    assert 'write "10%"' in load_errors(with_threshold("90%"))
    for text in ("30%", "100%", "90Gi"):
        assert load.load(with_threshold(text)).machines[0].kubelet.eviction_hard == {"nodefs.available": text}


@pytest.mark.parametrize(
    ("flags", "warning"),
    [
        ("kube-apiserver: {enable-admission-plugins: AlwaysPullImages}", "lacks NodeRestriction"),
        ('kube-apiserver: {enable-admission-plugins: "AlwaysPullImages,NodeRestriction"}', ""),
        ("kube-apiserver: {audit-log-path: /var/log/audit.log}", "sandbox does not let it write"),
        ("kube-apiserver: {audit-log-path: /var/log/kube-apiserver/own.log}", ""),
        ('kube-scheduler: {leader-elect: "false"}', "3 instances of kube-scheduler act at once"),
    ],
)
def test_component_flag_overriding_safe_default_gives_warning(
    tmp_path: Path, flags: str, warning: str
) -> None:
    text = "".join(harmful_flags.flag_warnings(load.load(inventory_with(tmp_path, flags))))
    assert warning in text if warning else not text


def test_admission_plugin_of_deny_external_ips_cannot_be_disabled(tmp_path: Path) -> None:
    flags = "component_flags: {kube-apiserver: {disable-admission-plugins: DenyServiceExternalIPs}}"
    path = write(tmp_path, f"api: {{vip: 192.0.2.10}}\ndeny_external_ips: true\n{flags}", THREE)
    assert "use allowed_external_ips" in load_errors(path)


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ("allowed_external_ips: {shop: [192.0.2.0/24]}", "is not an IP address"),
        ("allowed_external_ips: {Shop: [192.0.2.80]}", "is not the name of a namespace"),
        (
            "allowed_external_ips: {shop: [192.0.2.80]}\ndeny_external_ips: false",
            "requires deny_external_ips",
        ),
    ],
)
def test_allowed_external_ips_are_validated(tmp_path: Path, settings: str, problem: str) -> None:
    assert problem in load_errors(write(tmp_path, f"api: {{vip: 192.0.2.10}}\n{settings}", THREE))
