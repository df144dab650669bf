"""Chooses the etcd member through which another is removed, over real SSH connections."""

import contextlib

import pytest

from kubeforge import errors
from kubeforge.config import schema
from kubeforge.inventory import members, model
from kubeforge.membership import etcd, removal
from kubeforge.state import local as states
from tests.support.ssh_server import SshServer

ETCDCTL = """#!/bin/sh
[ "$MEMBER" = cp1 ] && { echo 'context deadline exceeded' >&2; exit 1; }
case "$*" in
  *list*) echo '{"members": [{"ID": 1, "name": "cp1"}]}' ;;
  *) echo '[]'; exit 1 ;;
esac
"""


def test_etcd_member_removal_skips_member_whose_etcd_is_down(tmp_path, monkeypatch):
    (tmp_path / "etcdctl").write_text(ETCDCTL)
    (tmp_path / "etcdctl").chmod(0o755)
    with contextlib.ExitStack() as stack:
        machines = []
        for name in ("cp1", "cp2"):
            server = SshServer({"PATH": f"{tmp_path}:/usr/bin:/bin", "MEMBER": name})
            stack.callback(server.close)
            variables = {"ansible_port": server.port, "ansible_password": "secret"}
            machines.append(
                model.Machine(name=name, address="127.0.0.1", groups=("control_plane",), variables=variables)
            )
        inventory = model.Inventory(
            path=tmp_path, settings=schema.ClusterSettings(), machines=tuple(machines)
        )
        by_name = {machine.name: members.from_machine(inventory, machine) for machine in machines}
        monkeypatch.setattr(members, "read", lambda state: by_name)
        state = states.ClusterState(tmp_path)
        with removal._connect_to_remaining_member(inventory, state, []) as (client, machine):
            assert [member.healthy for member in etcd.list_members(client, machine)] == [False]
            assert machine.name == "cp2"
        with pytest.raises(errors.VerifyError, match=r"etcd on cp1 is unavailable: .*deadline exceeded"):
            stack.enter_context(removal._connect_to_remaining_member(inventory, state, [by_name["cp2"]]))
