"""Every cluster is hardened unless its inventory says otherwise, whichever release created it."""

import pytest

from kubeforge.config import hardening, schema
from kubeforge.state import local as states


@pytest.mark.parametrize(
    ("settings", "level", "encryption"),
    [
        ({}, "standard", "secretbox"),
        ({"hardening": "none"}, "none", "none"),
        ({"encryption_at_rest": "none"}, "standard", "none"),
        ({"hardening": "none", "encryption_at_rest": "aescbc"}, "none", "aescbc"),
        ({"hardening": "restricted"}, "restricted", "secretbox"),
    ],
)
def test_only_settings_turn_hardening_off_in_a_cluster_of_the_first_release(
    settings, level, encryption, tmp_path
):
    state = states.ClusterState(tmp_path)
    states.write_atomic(state.super_admin_kubeconfig, "")
    states.write_atomic(state.identity_file, '{"id": "1", "name": "c", "created": "", "operator": ""}')
    cluster_settings = schema.ClusterSettings(**settings)
    assert hardening.effective_hardening_level(cluster_settings, state) == level
    assert hardening.encryption_provider(cluster_settings, state) == encryption
