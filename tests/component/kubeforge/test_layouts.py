"""The checks on each layout of the manual that need no machines."""

import datetime
import sys

import msgspec
import pytest
import yaml

from kubeforge.inventory import load
from kubeforge.pki import issuing as pki
from kubeforge.preflight import checks, facts
from kubeforge.state import local as states
from tests.component.kubeforge import role_checks as roles
from tests.support import layouts
from tests.unit.kubeforge.preflight.machine_facts import FIT

pytestmark = pytest.mark.parametrize("name", layouts.LAYOUTS)


@pytest.fixture
def file(name, tmp_path):
    path = tmp_path / "inventory.yml"
    path.write_text(yaml.safe_dump(layouts.LAYOUTS[name].inventory("layout")))
    return path


def test_second_run_issues_no_new_certificates(file, tmp_path):
    inventory, state = load.load(file), states.ClusterState(tmp_path / "state")
    state.create_directory()

    def certificates():
        pki.run(inventory, state, datetime.datetime.now(datetime.UTC))
        return {path: path.read_bytes() for path in state.root.rglob("*.crt")}

    first = certificates()
    assert first and certificates() == first


def test_layout_role_variables_are_valid_and_preflight_accepts_bound_ports(file, tmp_path):
    def record(group, unit, address, port):
        line = f"{{{{ inventory_hostname }}}} port={{{{ {address} }}}}:{port} {unit} process"
        target = f"{tmp_path}/{{{{ inventory_hostname }}}}-{unit}.listener"
        task = {"ansible.builtin.copy": {"content": line, "dest": target}}
        local = {
            "ansible_connection": "local",
            "ansible_become": False,
            "ansible_python_interpreter": sys.executable,
        }
        return {"hosts": group, "gather_facts": False, "tasks": [task | {"vars": local}]}

    plays = [
        *roles.argument_spec_check_plays(),
        record("load_balancer", "haproxy.service", "haproxy_bind_address", "{{ haproxy_bind_port }}"),
        record("control_plane", "kube-apiserver.service", "kube_apiserver_bind_address", 6443),
    ]
    (tmp_path / "run").mkdir()
    result = roles.run(tmp_path / "run", file, plays)
    assert (result.code, result.failures) == (0, ()), result.log.read_text()

    inventory = load.load(file)
    lines = [path.read_text().split(" ", 1) for path in tmp_path.glob("*.listener")]
    assert len(lines) == len(inventory.load_balancer) + len(inventory.control_plane)
    running = {
        machine.name: msgspec.structs.replace(
            FIT,
            addresses=(machine.address,),
            listeners=facts.parse("\n".join(line for host, line in lines if host == machine.name)).listeners,
        )
        for machine in inventory.machines
    }
    assert checks.problems(inventory, running) == []
