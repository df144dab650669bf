"""`watch` repairs a machine only if it can log in to it."""

from kubeforge.config import schema
from kubeforge.inventory import model
from kubeforge.state import local as states
from kubeforge.watch import observations
from tests.support.ssh_server import SshServer


def test_open_connection_does_not_hide_a_stopped_ssh_server(tmp_path):
    server = SshServer({"PATH": "/usr/bin:/bin"})
    variables = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
    machine = model.Machine(name="w1", address="127.0.0.1", groups=("workers",), variables=variables)
    inventory = model.Inventory(machines=(machine,), path=tmp_path, settings=schema.ClusterSettings())
    state = states.ClusterState(tmp_path / "state")
    try:
        assert observations.answers(inventory, state, "w1")
        server.stop_listening()
        assert not observations.answers(inventory, state, "w1")
    finally:
        server.close()
