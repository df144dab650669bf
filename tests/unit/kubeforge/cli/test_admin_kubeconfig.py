"""`kubeforge kubeconfig` renews the admin kubeconfig if it can, and never returns an expired one."""

import datetime
import errno
from pathlib import Path
from unittest.mock import Mock

import pytest

from kubeforge import errors
from kubeforge.cli import kubeconfig
from kubeforge.inventory import load
from kubeforge.pki import issuing
from kubeforge.state import local as states

NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
DAY = datetime.timedelta(days=1)


def test_read_only_state_directory_gives_its_kubeconfig_until_that_expires(tmp_path, monkeypatch):
    inventory = load.load(Path(__file__).parents[4] / "inventories/local.yml")
    state = states.ClusterState(tmp_path / "state")
    issuing.run(inventory, state, NOW)
    before = state.kubeconfig.read_text()
    with monkeypatch.context() as read_only:
        read_only.setattr(states.ClusterState, "lock", Mock(side_effect=OSError(errno.EROFS, "read-only")))
        kubeconfig._renew_admin_kubeconfigs(inventory, state, NOW + 350 * DAY)
        with pytest.raises(errors.StateError, match="cannot be renewed here"):
            kubeconfig._renew_admin_kubeconfigs(inventory, state, NOW + 400 * DAY)
    kubeconfig._renew_admin_kubeconfigs(inventory, state, NOW + 400 * DAY)
    assert state.kubeconfig.read_text() != before
