"""A rehearsal's components get the flags that the roles derive from the settings."""

import pytest
import yaml

from control_plane.dev.rehearsal import kubelets
from control_plane.dev.rehearsal.findings import Findings
from kubeforge.inventory import load
from kubeforge.rehearsal import configuration

CLEANER = "legacy-serviceaccount-token-cleaner-controller"
DISABLED = {"deny_external_ips": False, "clean_up_legacy_tokens": False}
FLAGS = {
    "kube-apiserver": {"enable-admission-plugins": "NodeRestriction,AlwaysPullImages"},
    "kube-controller-manager": {"controllers": f"*,{CLEANER}"},
}


@pytest.mark.parametrize(
    ("settings", "plugins", "controllers"),
    [
        (DISABLED, "NodeRestriction", f"*,bootstrapsigner,tokencleaner,-{CLEANER}"),
        ({}, "NodeRestriction,DenyServiceExternalIPs", "*,bootstrapsigner,tokencleaner"),
        (
            {"deny_external_ips": True, "component_flags": FLAGS},
            "NodeRestriction,AlwaysPullImages,DenyServiceExternalIPs",
            f"*,{CLEANER}",
        ),
    ],
)
def test_tenant_settings_are_rehearsed(tmp_path, settings, plugins, controllers):
    groups = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}}
    path = tmp_path / "c.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}, "children": groups}}))
    flags = configuration.build_rehearsal(
        load.load(path), [], root_ca=b"", encryption_config=b"", adoption=False
    ).request.flags
    assert flags["kube-apiserver"]["enable-admission-plugins"] == plugins
    assert flags["kube-controller-manager"]["controllers"] == controllers


@pytest.mark.parametrize(
    ("upstream", "adoption", "stopped"),
    [({}, False, []), ({"machines": {"w1": ["kubelet"]}}, False, ["w1"]), ({}, True, ["cp1", "w1"])],
    ids=["our-kubelets", "one-upstream-kubelet", "adoption"],
)
def test_only_upstream_kubelets_would_stop_relabeled_pods(tmp_path, upstream, adoption, stopped):
    groups = {
        "control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}},
        "workers": {"hosts": {"w1": {"ansible_host": "192.0.2.21"}}},
    }
    settings = {"upstream": upstream | {"version": "1.36.2"}} if upstream else {}
    path = tmp_path / "c.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}, "children": groups}}))
    request = configuration.build_rehearsal(
        load.load(path), [], root_ca=b"", encryption_config=b"", adoption=adoption
    ).request
    findings = Findings()
    for name in ("cp1", "w1"):
        pod = {
            "kind": "Pod",
            "metadata": {"name": name},
            "spec": {"containers": [], "nodeSelector": {"disk": "ssd"}},
            "status": {"phase": "Running"},
        }
        node = {"metadata": {"name": name}, "status": {"allocatable": {"pods": "110"}}}
        kubelets.check(node, [pod], request, findings)
    assert [name for finding in findings.to_tuple() for name in finding.objects] == [
        f"Pod {name}" for name in stopped
    ]
