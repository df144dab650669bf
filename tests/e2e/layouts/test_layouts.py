"""Every layout of the manual goes through up, up again, plan, status, backup, restore, down."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e import machines, node_access
from tests.e2e.busy import update_settings
from tests.e2e.cluster import Cluster, apply_e2e_overrides
from tests.support import layouts

_WITH_REMOVAL = "vip-without-load-balancer"
#: `test-distributions` runs the first, and `test-single-node` installs the second.
_REPEATED = ("load-balancers", "single-node-sqlite")
_ALLOW_ONE_SESSION = "sed -i '1i MaxSessions 1' /etc/ssh/sshd_config; systemctl try-restart ssh"


@pytest.fixture(
    params=[
        pytest.param(name, marks=pytest.mark.long if name in _REPEATED else ()) for name in layouts.LAYOUTS
    ]
)
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    layout = layouts.LAYOUTS[request.param]
    inventory = layout.inventory("e2e-layout")
    with contextlib.ExitStack() as cleanup:
        if layout.user:
            servers = machines.provision_servers(tmp_path, "e2e-servers", layouts.NETWORK, layout.addresses)
            existing = cleanup.enter_context(servers)
            existing.add_sudo_user(layout.user)
            for name in layout.addresses:
                existing.shell(name, _ALLOW_ONE_SESSION)
            inventory = existing.add_connection_settings(inventory)
        else:
            inventory = apply_e2e_overrides(inventory)
        new_cluster = Cluster(tmp_path, "e2e-layout", inventory)
        if request.param == _WITH_REMOVAL:
            update_settings(new_cluster, gateway={"enabled": True})
        cleanup.callback(new_cluster.down)
        yield new_cluster


def test_each_layout_passes_up_plan_status_backup_restore_and_down(
    cluster: Cluster, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    assert "a pod reaches a pod by name" in cluster.up("-v")
    assert cluster.changes(cluster.up()) == dict.fromkeys(cluster.addresses, 0)
    assert "Nothing to do" in cluster.kubeforge("plan", seconds=300).stdout
    cluster.kubeforge("status")
    cluster.kubeforge("state push")

    backup = tmp_path / "backup.tar"
    cluster.kubectl("create", "secret", "generic", "saved", "--from-literal=key=value")
    cluster.kubeforge("backup", str(backup), seconds=120)
    cluster.kubectl("delete", "secret", "saved")
    revoked = []
    if request.node.callspec.params["cluster"] == _WITH_REMOVAL:
        node_access.check_pod_environment_is_hidden(cluster, "cp1", tmp_path)
        revoked = node_access.replace_node_and_confine_gateway(
            cluster, tmp_path, gateway="cp1", former_gateway="cp2", replaced="cp3"
        )
    cluster.kubeforge("restore", str(backup), "--yes", seconds=300)
    assert cluster.get("secret", "saved", namespace="default")["data"] == {"key": "dmFsdWU="}
    assert not any(node_access.is_accepted(cluster, path) for path in revoked)
    cluster.kubeforge("status")

    cluster.down()
    assert "There is no cluster" in cluster.kubeforge("down", "--yes").stdout
