"""A rehearsal's components get the flags that the roles derive from the settings."""

import pytest
import yaml

from kubeforge.inventory import load
from kubeforge.operations.rehearsal import configuration

CLEANER = "legacy-serviceaccount-token-cleaner-controller"
ENABLED = {"deny_external_ips": True, "clean_up_legacy_tokens": True}
FLAGS = {
    "kube-apiserver": {"enable-admission-plugins": "NodeRestriction,AlwaysPullImages"},
    "kube-controller-manager": {"controllers": f"*,{CLEANER}"},
}


@pytest.mark.parametrize(
    ("settings", "plugins", "controllers"),
    [
        ({}, "NodeRestriction", f"*,bootstrapsigner,tokencleaner,-{CLEANER}"),
        (ENABLED, "NodeRestriction,DenyServiceExternalIPs", "*,bootstrapsigner,tokencleaner"),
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
