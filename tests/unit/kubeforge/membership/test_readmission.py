"""A name whose revocation is dated in the future cannot get credentials that work."""

import pytest

from control_plane.api.node_credentials import Revocation
from kubeforge import errors
from kubeforge.membership import credentials
from kubeforge.state import local as states
from kubeforge.state import revocations


def test_a_name_that_was_removed_under_a_future_clock_is_refused_with_a_remedy(tmp_path):
    state = states.ClusterState(tmp_path)
    revocations.add(state, {"w1": Revocation(4_102_444_800, True)})
    with pytest.raises(errors.ConfigError, match="revoked until 2100-01-01") as raised:
        credentials.readmit(state, ["w1", "w2"])
    assert "another name" in raised.value.hint
    assert revocations.read(state)["w1"].is_removed
