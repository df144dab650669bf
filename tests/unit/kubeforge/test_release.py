"""A cluster's cloud resources are not silently left behind when the API cannot list them."""

import socket
from pathlib import Path

import pytest
import yaml

from kubeforge import errors
from kubeforge.destruction import cloud_cleanup
from kubeforge.state import local as states


@pytest.mark.parametrize("provider", ["aws", "azure", "gcp"])
def test_down_needs_force_to_leave_cloud_resources_when_api_is_down(tmp_path: Path, provider: str) -> None:
    state = states.ClusterState(tmp_path)
    with socket.socket() as unresponsive:
        unresponsive.bind(("127.0.0.1", 0))  # and does not listen
        server = f"https://127.0.0.1:{unresponsive.getsockname()[1]}"
        kubeconfig = {
            "clusters": [{"name": "c", "cluster": {"server": server}}],
            "users": [{"name": "u", "user": {"token": "t"}}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "x",
        }
        states.write_atomic(state.super_admin_kubeconfig, yaml.safe_dump(kubeconfig))
        with pytest.raises(errors.VerifyError, match="only the cluster knows its load balancers") as raised:
            cloud_cleanup.delete_cloud_resources(
                state, lambda machine, text: None, provider=provider, name="prod"
            )
        assert (
            f"--force skips them; {cloud_cleanup.manual_cleanup_hint(provider, 'prod')}" in raised.value.hint
        )
        assert state.super_admin_kubeconfig.exists()
        warnings: list[str] = []
        forced = cloud_cleanup.delete_cloud_resources(
            state, lambda machine, text: warnings.append(text), provider=provider, name="prod", force=True
        )
    assert forced is None and "is unavailable" in warnings[0]
