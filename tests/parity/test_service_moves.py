"""The actions that change the Service CIDR, on both control planes and with the metal load balancer."""

import contextlib
import ipaddress
import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from control_plane import KUBERNETES_VERSION
from control_plane.api import address_reassignment, meta
from control_plane.api.meta import Object
from kubeforge import progress
from kubeforge.migrations import interface, kinds, service_moves
from kubeforge.state import local as states
from tests.e2e.cluster import service
from tests.parity.api_server import api_server
from tests.parity.implementations import Implementation, running_process
from tests.support.waiting import eventually
from tests.unit.kubeforge.migrations.sites import load_inventory

KIND = kinds.KINDS["service_cidr"]
OLD, NEW = "10.96.0.0/16,fd00:96::/112", "172.20.0.0/20,fd00:20::/112"
CHANGE = interface.Change(
    kind=KIND.name,
    old={"service_cidr": OLD, "dns.address": "10.96.0.10"},
    new={"service_cidr": NEW, "dns.address": "172.20.0.10"},
)
_CONTROLLERS = "service-cidr-controller,endpointslice,garbagecollector"
_POOLS = {
    "apiVersion": "metal.kubeforge.io/v1",
    "kind": "MetalConfiguration",
    "pools": [{"name": "default", "addresses": ["192.0.2.100-192.0.2.109"]}],
}


class Site:
    def __init__(self, implementation: Implementation, directory: Path, stack: contextlib.ExitStack) -> None:
        server = stack.enter_context(api_server(implementation, directory, {"service-cluster-ip-range": OLD}))
        self.api = stack.enter_context(server.client())
        self.state = states.ClusterState(directory / "state")
        states.write_atomic(self.state.super_admin_kubeconfig, server.kubeconfig().read_bytes())
        states.write_atomic(self.state.pki_dir / "sa.key", server.pki.service_account_key_file.read_bytes())
        self.is_upstream = implementation.is_upstream
        self.inventory = load_inventory(
            directory,
            service_cidr=NEW,
            upstream={
                "version": KUBERNETES_VERSION.removeprefix("v"),
                "components": ["kube-apiserver"] if self.is_upstream else [],
            },
            pod_cidr="10.244.0.0/16,fd00:244::/56",
            metal_load_balancer={"addresses": ["192.0.2.100-192.0.2.109"]},
        )
        (directory / "metal.yaml").write_text(json.dumps(_POOLS))
        flags = [f"--kubeconfig={server.kubeconfig()}", "--secure-port=0", "--leader-elect=false"]
        # Our API server maintains the quotas' status itself.
        names = _CONTROLLERS + (",resourcequota" if implementation.is_upstream else "")
        controllers = [*implementation.command("kube-controller-manager"), f"--controllers={names}"]
        metal = [sys.executable, "-m", "control_plane.cloud_controller_manager", "--cloud-provider=metal"]
        metal.append(f"--cloud-config={directory / 'metal.yaml'}")
        for name, command in (("controllers", controllers), ("metal", metal)):
            stack.enter_context(running_process([*command, *flags], directory / f"{name}.log"))

    def create(self, path: str, body: Object) -> None:
        response = self.api.post(path, json=body)
        assert response.is_success, response.text

    def services(self) -> dict[str, Object]:
        return {meta.name_of(item): item for item in self.api.get("/api/v1/services").json()["items"]}

    def act(self, name: str, when: str) -> None:
        step = next(step for step in KIND.steps(CHANGE, self.inventory) if step.name == name)
        run = interface.Run(
            change=CHANGE,
            inventory=self.inventory,
            state=self.state,
            reporter=progress.SilentReporter(),
            roll_out=lambda _: None,
        )
        getattr(step, when)(run)


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


def _kept_fields(item: Object) -> tuple[object, ...]:
    spec = {key: value for key, value in item["spec"].items() if not key.startswith("clusterIP")}
    metadata = item["metadata"]
    return metadata["uid"], meta.annotations_of(item), metadata.get("finalizers"), spec, item["status"]


def _check_move(site: Site) -> None:
    for name, cidr in (("old", OLD), ("new", NEW)):
        body = {"metadata": {"name": name}, "spec": {"cidrs": cidr.split(",")}}
        site.create("/apis/networking.k8s.io/v1/servicecidrs", body)
    path, quotas = "/api/v1/namespaces/default/services", "/api/v1/namespaces/default/resourcequotas"
    site.create("/api/v1/namespaces/kube-system/services", service("kube-dns", clusterIP="10.96.0.10"))
    both = {"clusterIPs": ["fd00:96::77", "10.96.0.77"], "ipFamilyPolicy": "RequireDualStack"}
    site.create(path, service("dual", type="NodePort", clusterIP="fd00:96::77", **both))
    for number, name in enumerate(("first", "second", "third")):
        address = f"10.96.200.{number + 1}"
        site.create(
            path, service(name, type="LoadBalancer", externalTrafficPolicy="Local", clusterIP=address)
        )
        eventually(lambda n=name: service_moves.external_ips(site.services()[n]), f"the address of {name}")
    site.api.delete(f"{path}/first")
    eventually(lambda: "first" not in site.services(), "the deletion")
    hard = {"services.loadbalancers": "2"}
    site.create(quotas, {"metadata": {"name": "full"}, "spec": {"hard": hard}})
    eventually(lambda: site.api.get(f"{quotas}/full").json()["status"].get("used") == hard, "the quota")
    before = site.services()
    problems = list(KIND.problems(CHANGE, site.inventory, site.state, {}))
    # On upstream, Services with node ports move only if they were created after this check.
    assert len(problems) == site.is_upstream
    assert all("default/dual, default/second, default/third;" in problem for problem in problems)

    site.act("move", "before")
    after = site.services()
    assert after["dual"]["spec"]["clusterIPs"] == ["fd00:20::77", "172.20.0.77"]
    assert [after[name]["spec"]["clusterIP"] for name in ("kubernetes", "kube-dns")] == [
        "172.20.0.1",
        "172.20.0.10",
    ]
    assert ipaddress.ip_address(after["second"]["spec"]["clusterIP"]) in ipaddress.ip_network("172.20.0.0/20")
    for name, item in before.items():
        assert (
            after[address_reassignment.alias_names(name)[0]]["spec"]["clusterIPs"]
            == item["spec"]["clusterIPs"]
        )
    site.act("remove", "before")
    assert {name: _kept_fields(item) for name, item in site.services().items()} == {
        name: _kept_fields(item) for name, item in before.items()
    }


def test_services_move_on_our_control_plane(ours, tmp_path, stack) -> None:
    _check_move(Site(ours, tmp_path, stack))


def test_services_move_on_upstream(upstream, tmp_path, stack) -> None:
    _check_move(Site(upstream, tmp_path, stack))
