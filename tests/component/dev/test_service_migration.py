"""The actions that change the Service CIDR, with a real API server and controllers, and simulated nodes."""

import asyncio
import ipaddress
import json
import posixpath
import threading

import pytest

from control_plane.api import address_reassignment, meta
from control_plane.api import errors as api_errors
from control_plane.api.resources import PODS, SERVICES
from control_plane.client import rest
from kubeforge import api_session, errors, progress
from kubeforge.config import families
from kubeforge.dev import launch
from kubeforge.migrations import interface, kinds, service_moves
from kubeforge.objects import applying, manifests, pruning
from kubeforge.objects.labeled import LabeledObjects
from kubeforge.objects.service_ips import detour
from kubeforge.state import local as states
from kubeforge.workloads import controllers, eviction, recovery
from tests.component.dev.conftest import admin_of
from tests.e2e.cluster import service, workload
from tests.support import short_periods
from tests.support.waiting import eventually
from tests.unit.kubeforge.migrations.sites import load_inventory

KIND = kinds.KINDS["service_cidr"]
OLD, NEW = "10.96.0.0/12", "172.20.0.0/20"
CHANGE = interface.Change(
    kind=KIND.name,
    old={"service_cidr": OLD, "dns.address": "10.96.0.10"},
    new={"service_cidr": NEW, "dns.address": "172.20.0.10"},
)
TEMPLATE = {"terminationGracePeriodSeconds": 0, "containers": [{"name": "main", "image": "web"}]}
CIDRS = "/apis/networking.k8s.io/v1/servicecidrs"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
UPSTREAM = {"version": "1.36.2", "components": ["kube-apiserver"]}


def alias_name(name):
    return address_reassignment.alias_names(name)[0]


def use_detours(monkeypatch):
    """Makes the API server ignore the installer's parameter, as upstream's and earlier releases' do."""
    monkeypatch.setattr(address_reassignment, "PARAMETERS", {})


class Site:
    def __init__(self, running, kubectl, directory) -> None:
        self.kubectl = kubectl
        self.state = states.ClusterState(directory / "state")
        states.write_atomic(self.state.super_admin_kubeconfig, running.kubeconfig.read_bytes())
        states.write_atomic(self.state.pki_dir / "sa.key", "secret")
        self.inventory = load_inventory(directory, service_cidr=NEW)
        self._admin = admin_of(running)
        for name, cidr in (("old", OLD), ("new", NEW)):
            self.create(CIDRS, {"metadata": {"name": name}, "spec": {"cidrs": [cidr]}})
            self.wait_until_ready(f"{CIDRS}/{name}")

    def create(self, path, body) -> None:
        response = self._admin.post(path, body)
        assert response.status == 201, response.body

    def get(self, path):
        """A relative ``path`` is that of a core resource in the namespace `default`."""
        response = self._admin.get(posixpath.join("/api/v1/namespaces/default", path))
        assert response.status == 200, response.body
        return response.json

    def wait_until_ready(self, path) -> None:
        eventually(lambda: meta.is_condition_true(self.get(path), "Ready"), f"{path} is ready")

    def services(self):
        return {meta.name_of(item): item for item in self.get("services")["items"]}

    def endpoints(self, name):
        slices = self.get(f"{SLICES}?labelSelector=kubernetes.io/service-name={name}")["items"]
        return sorted(entry["addresses"][0] for item in slices for entry in item["endpoints"] or ())

    def act(self, name, when, change=CHANGE, **fields):
        step = next(step for step in KIND.steps(change, self.inventory) if step.name == name)
        run = interface.Run(
            change=change,
            inventory=self.inventory,
            state=self.state,
            reporter=progress.SilentReporter(),
            roll_out=lambda _: None,
            **fields,
        )
        getattr(step, when)(run)

    def call(self, request):
        async def call():
            async with api_session.connect(self.state) as api:
                return await request(api)

        return asyncio.run(call())


@pytest.fixture
def site(start, tmp_path, monkeypatch) -> Site:
    # Timestamps have whole seconds, so the new default ServiceCIDR is still younger than every pod.
    command = short_periods.command(
        "control_plane.dev", {"control_plane.controller_manager.service.cidrs._GRACE": 2}
    )
    monkeypatch.setattr(launch, "command_line", lambda options, *extra: [*command, *extra, *options.flags()])
    # On a host that has only loopback, the Service `kubernetes` would have no endpoint. Nothing dials it.
    site = Site(*start("--kube-apiserver-arg=advertise-address=192.0.2.1", nodes=2), tmp_path)
    site.create(DEPLOYMENTS, workload("Deployment", "web", TEMPLATE, replicas=3))
    site.kubectl.apply(
        service("web", type="NodePort", externalTrafficPolicy="Local", sessionAffinity="ClientIP")
    )
    eventually(lambda: site.get(f"{DEPLOYMENTS}/web")["status"].get("readyReplicas") == 3, "ready pods")
    return site


def without_address(item):
    metadata = {key: value for key, value in item["metadata"].items() if key != "resourceVersion"}
    return metadata, {key: value for key, value in item["spec"].items() if not key.startswith("clusterIP")}


def assert_allocations_match(site: Site) -> None:
    allocated = {
        meta.name_of(item): (item["spec"]["parentRef"]["name"], meta.annotations_of(item))
        for item in site.get("/apis/networking.k8s.io/v1/ipaddresses")["items"]
    }
    services = site.get("/api/v1/services")["items"]
    assert allocated == {item["spec"]["clusterIP"]: (meta.name_of(item), {}) for item in services}


def test_services_move_with_their_fields_and_pods_restart(site: Site) -> None:
    site.kubectl.apply(service("pinned", clusterIP="10.96.0.77"))
    site.kubectl.apply(service("headless", clusterIP="None"))
    site.kubectl.apply(service("manual", selector=None))
    subset = {"addresses": [{"ip": "192.0.2.5"}], "ports": [{"port": 80}]}
    site.kubectl.apply(
        {"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "manual"}, "subsets": [subset]}
    )
    eventually(lambda: site.endpoints("manual"), "the mirrored EndpointSlice")
    before, old_pods = site.services(), site.get("pods")["items"]
    assert list(KIND.problems(CHANGE, site.inventory, site.state, {})) == []
    (risk,) = KIND.risks(CHANGE, site.inventory, site.state)
    assert "default/pinned sets clusterIP 10.96.0.77" in risk

    site.act("move", "before")
    after = site.services()
    assert after["kubernetes"]["spec"]["clusterIP"] == "172.20.0.1"
    assert after["pinned"]["spec"]["clusterIP"] == "172.20.0.77"
    assert after["headless"] == before["headless"]
    for name in ("web", "manual", "kubernetes"):
        assert without_address(after[name]) == without_address(before[name])
        assert ipaddress.ip_address(after[name]["spec"]["clusterIP"]) in ipaddress.ip_network(NEW)
        alias = alias_name(name)
        assert after[alias]["spec"]["clusterIP"] == before[name]["spec"]["clusterIP"]
        eventually(
            lambda a=alias, n=name: site.endpoints(a) == site.endpoints(n) != [], f"endpoints of {name}"
        )

    site.act("move", "after")
    assert site.get(f"{CIDRS}/kubernetes")["spec"]["cidrs"] == [NEW]
    site.act("restart", "after")
    pods = site.get("pods")["items"]
    assert len(pods) == 3 and not set(map(meta.uid_of, pods)) & set(map(meta.uid_of, old_pods))
    site.act("remove", "before")
    assert site.services().keys() == before.keys()


@pytest.mark.parametrize("is_detour", [False, True], ids=["one-write", "detour"])
def test_move_continues_or_returns_after_an_interruption_at_any_request(
    site: Site, monkeypatch, is_detour
) -> None:
    if is_detour:
        use_detours(monkeypatch)
    before = site.services()["web"]
    raw = rest.Client.raw

    def move(old, new, writes):
        async def limited(self, method, *arguments, **options):
            nonlocal writes
            writes -= method != "GET" and "dryRun" not in (options.get("params") or {})
            if writes < 0:
                raise InterruptedError
            return await raw(self, method, *arguments, **options)

        # The API's own Service stays, so that only one Service moves.
        kept = (ipaddress.ip_network("10.96.0.1/32"),)
        target = service_moves.Target(old=families.parse(old), new=families.parse(new), kept=kept)
        with monkeypatch.context() as patch:
            patch.setattr(rest.Client, "raw", limited)
            site.call(lambda api: service_moves.move_services(api, target, progress.SilentReporter()))

    for writes in range(1, 4 if is_detour else 2):
        for continues in (True, False):
            with pytest.raises(InterruptedError):
                move(OLD, NEW, writes)
            assert is_detour or site.services()["web"]["spec"] == before["spec"]
            if continues:
                move(OLD, NEW, 100)
                assert site.services()["web"]["spec"]["clusterIP"].startswith("172.20.")
            move(NEW, OLD, 100)
            site.call(service_moves.delete_aliases)
            after = site.services()["web"]
            assert (without_address(after), after["spec"]) == (without_address(before), before["spec"])
            assert_allocations_match(site)


def test_service_stays_whole_when_it_is_reapplied_after_each_write_in_a_full_quota(
    site: Site, monkeypatch
) -> None:
    pinned = service("pinned", clusterIP="10.96.0.77")
    site.kubectl.apply(pinned)
    site.kubectl("create", "quota", "full", "--hard=services=3")
    site.kubectl.wait("quota/full", "jsonpath={.status.used.services}=3")
    before, raw = site.services()["web"], rest.Client.raw
    manifest = service("web", type="NodePort", externalTrafficPolicy="Local", sessionAffinity="ClientIP")

    async def reapply(self, method, path, **options):
        result = await raw(self, method, path, **options)
        if method != "GET" and b'"web"' in options["body"]:
            site.kubectl.apply(manifest)
            services = site.services()
            assert without_address(services["web"]) == without_address(before)
            is_moved = services["web"]["spec"]["clusterIP"] != before["spec"]["clusterIP"]
            holder = alias_name("web") if is_moved else "web"
            assert services[holder]["spec"]["clusterIP"] == before["spec"]["clusterIP"]
            assert site.endpoints(holder)
        return result

    with monkeypatch.context() as patch:
        patch.setattr(rest.Client, "raw", reapply)
        site.act("move", "before")
    assert site.services()["web"]["spec"]["clusterIP"].startswith("172.20.")
    assert_allocations_match(site)
    with pytest.raises(api_errors.StatusError, match="may not change once set"):
        site.call(
            lambda api: api.patch(
                SERVICES, "pinned", pinned, "default", patch_type=rest.APPLY, field_manager="flux", force=True
            )
        )


@pytest.mark.parametrize("is_reapplied", [False, True])
def test_detour_that_an_earlier_release_left_is_finished(site: Site, monkeypatch, is_reapplied: bool) -> None:
    manifest = service("plain", type="ClusterIP")
    site.kubectl.apply(manifest)
    address, create = site.services()["plain"]["spec"]["clusterIP"], rest.Client.create

    async def interrupt_alias(self, resource, body, *arguments, **options):
        if body["metadata"]["name"] == alias_name("plain"):
            raise InterruptedError
        return await create(self, resource, body, *arguments, **options)

    with monkeypatch.context() as patch, pytest.raises(InterruptedError):
        use_detours(patch)
        patch.setattr(rest.Client, "create", interrupt_alias)
        site.act("move", "before")
    assert site.services()["plain"]["spec"]["type"] == "ExternalName"
    if is_reapplied:
        site.kubectl.apply(manifest)
    site.act("move", "before")
    plain, alias = (site.services()[name] for name in ("plain", alias_name("plain")))
    assert plain["spec"]["clusterIP"].startswith("172.20.") and alias["spec"]["clusterIP"] == address
    assert detour.ANNOTATION not in meta.annotations_of(plain) and "externalName" not in plain["spec"]
    assert_allocations_match(site)


def test_tenant_cannot_make_the_administrator_write_a_spec(site: Site) -> None:
    spec = service("forged", type="ClusterIP", clusterIPs=["10.96.0.99"], externalIPs=["192.0.2.9"])["spec"]
    saved = {"spec": spec, "managed_fields": [], "earlier_ips": [], "pinned_external_ips": []}
    for name, text in (("forged", json.dumps(saved)), ("damaged", "{")):
        item = service(name, type="ExternalName", externalName="example.com")
        item["metadata"]["annotations"] = {detour.ANNOTATION: text}
        site.kubectl.apply(item)
    before = site.services()
    site.act("move", "before")
    after = site.services()
    assert [after["forged"], after["damaged"]] == [before["forged"], before["damaged"]]
    assert after["web"]["spec"]["clusterIP"].startswith("172.20.")


@pytest.mark.parametrize("thief", ["before-web", "when-web-is-done"])
def test_old_address_that_another_service_took_is_taken_back(site: Site, monkeypatch, thief: str) -> None:
    use_detours(monkeypatch)
    address, create = site.services()["web"]["spec"]["clusterIP"], rest.Client.create

    async def interrupt_alias(self, resource, body, *arguments, **options):
        if body["metadata"]["name"] == alias_name("web"):
            raise InterruptedError
        return await create(self, resource, body, *arguments, **options)

    with monkeypatch.context() as patch, pytest.raises(InterruptedError):
        patch.setattr(rest.Client, "create", interrupt_alias)
        site.act("move", "before")
    site.kubectl.apply(service(thief, clusterIP=address))
    site.act("move", "before")
    holders = [name for name, item in site.services().items() if item["spec"]["clusterIP"] == address]
    assert holders == [alias_name("web")]


def test_service_that_a_policy_would_not_let_return_is_not_touched(site: Site) -> None:
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["services"]}
    policy = {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.spec.type != 'NodePort'", "reason": "Forbidden"}],
    }
    binding = {"policyName": "no-node-ports", "validationActions": ["Deny"]}
    for kind, spec in (("ValidatingAdmissionPolicy", policy), ("ValidatingAdmissionPolicyBinding", binding)):
        item = {"kind": kind, "metadata": {"name": "no-node-ports"}, "spec": spec}
        site.kubectl.apply({"apiVersion": "admissionregistration.k8s.io/v1", **item})
    before = site.services()["web"]
    eventually(lambda: "no-node-ports" in "".join(KIND.problems(CHANGE, site.inventory, site.state, {})))
    with pytest.raises(errors.VerifyError, match=r"default/web.*no-node-ports"):
        site.act("move", "before")
    assert site.services()["web"] == before and alias_name("web") not in site.services()


def test_tenant_that_blocks_its_alias_stops_the_change_only_without_the_flag(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(service_moves, "STALL_SECONDS", 3.0)
    site.kubectl.apply(service(alias_name("web"), clusterIP="None"))
    with pytest.raises(errors.VerifyError, match=r"default/web .*already exists") as stop:
        site.act("move", "before")
    assert recovery.DOWNTIME_FLAG in stop.value.hint
    site.act("move", "before", downtime=recovery.Downtime(print))
    assert site.services()["web"]["spec"]["clusterIP"].startswith("172.20.")


def test_pod_without_a_controller_that_came_later_is_kept(site: Site) -> None:
    site.kubectl("run", "late", "--image=web")
    site.wait_until_ready("pods/late")
    for name, when in (("move", "before"), ("move", "after"), ("restart", "after")):
        site.act(name, when)
    assert not meta.is_deleting(site.get("pods/late"))


def test_removed_range_that_is_still_in_use_is_pruned_once(site: Site) -> None:
    extra = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "ServiceCIDR",
        "metadata": {"name": "extra", "labels": dict([manifests.MANAGED_BY_LABEL])},
        "spec": {"cidrs": ["172.30.0.0/24"]},
    }
    site.call(lambda api: applying.create(api, extra, applying.BUILTIN_MANAGER))
    site.wait_until_ready(f"{CIDRS}/extra")
    site.kubectl.apply(service("inside", clusterIP="172.30.0.5"))

    def unwanted():
        found = site.call(lambda api: pruning.unwanted_objects(LabeledObjects(api), ()))
        return list(map(meta.name_of, found))

    assert "extra" in unwanted()
    site.kubectl("delete", "servicecidr/extra", "--wait=false")
    assert meta.is_deleting(site.get(f"{CIDRS}/extra")) and "extra" not in unwanted()


def test_what_would_be_lost_blocks_the_change(site: Site, tmp_path) -> None:
    site.kubectl.apply(service("taken", clusterIP="172.20.0.10"))
    site.kubectl.apply(service("outside", type="LoadBalancer", loadBalancerClass="example.com/other"))
    status = {"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.8"}]}}}
    site.kubectl("patch", "service/outside", "--subresource=status", "--type=merge", "-p", json.dumps(status))
    site.kubectl("create", "quota", "full", "--hard=services=4")
    site.kubectl.wait("quota/full", "jsonpath={.status.used.services}=4")
    (taken,) = KIND.problems(CHANGE, site.inventory, site.state, {})
    on_upstream = load_inventory(tmp_path, service_cidr=NEW, upstream=UPSTREAM)
    outside, quota, _ = KIND.problems(CHANGE, on_upstream, site.state, {})
    assert "these Services: default/outside, default/web;" in outside
    assert "default/full" in quota and "raise services to 7" in quota
    assert "default/taken has 172.20.0.10, which kube-system/kube-dns needs" in taken


def test_webhook_that_would_lock_out_its_own_service_blocks_the_change(site: Site, tmp_path) -> None:
    site.inventory = load_inventory(tmp_path, service_cidr=NEW, upstream=UPSTREAM)

    def webhook(name, operation="UPDATE", resource="services", backend="web", **fields):
        rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": [operation], "resources": [resource]}
        return {
            "name": f"{name}.example.com",
            "clientConfig": {"service": {"namespace": "default", "name": backend}},
            "rules": [rule],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
            **fields,
        }

    def excluding(key, value):
        return {"matchExpressions": [{"key": key, "operator": "NotIn", "values": [value]}]}

    site.kubectl("label", "service/web", "role=webhook")
    unlabeled = excluding("role", "webhook")
    webhooks = {
        "ValidatingWebhookConfiguration": [
            webhook("updates"),
            webhook("ignored", failurePolicy="Ignore"),
            webhook("secrets", resource="secrets"),
            webhook("deletions", "DELETE"),
            webhook("unmoved", backend="missing"),
            webhook("elsewhere", namespaceSelector=excluding("kubernetes.io/metadata.name", "default")),
            webhook("others", objectSelector=unlabeled),
        ],
        "MutatingWebhookConfiguration": [webhook("aliases", "CREATE", objectSelector=unlabeled)],
    }
    for kind, entries in webhooks.items():
        item = {"kind": kind, "metadata": {"name": "policy"}, "webhooks": entries}
        site.kubectl.apply({"apiVersion": "admissionregistration.k8s.io/v1", **item})
    problems = "".join(KIND.problems(CHANGE, site.inventory, site.state, {}))
    assert ": aliases.example.com, updates.example.com;" in problems


def change_to(site: Site, directory, old_address: str, old_cidr: str = OLD, **settings) -> interface.Change:
    site.inventory = load_inventory(directory, **settings)
    old = {"service_cidr": old_cidr, "dns.address": old_address}
    return interface.Change(kind=KIND.name, old=old, new=KIND.wanted(site.inventory))


def test_dns_address_must_leave_the_old_range_too(site: Site, tmp_path) -> None:
    def problems(address, provider="kubeforge", **settings):
        dns = {"provider": provider, "address": address}
        change = change_to(site, tmp_path, address, service_cidr=NEW, dns=dns, **settings)
        return "".join(KIND.problems(change, site.inventory, site.state, {}))

    assert "dns.address 10.96.0.10 is in the old service_cidr" in problems("10.96.0.10", "external")
    assert "set it to an address in 172.20.0.0/20" in problems("10.96.0.53")
    assert problems("169.254.25.10") == problems("10.96.0.10", "external", extra_service_cidrs=[OLD]) == ""
    assert problems("10.96.0.53", extra_service_cidrs=[OLD])


def test_plan_names_services_whose_external_ips_are_interrupted(site: Site, tmp_path) -> None:
    site.kubectl.apply(service("edge", externalIPs=["192.0.2.7"]))
    assert not list(KIND.risks(CHANGE, site.inventory, site.state))
    write, risk = KIND.risks(
        CHANGE, load_inventory(tmp_path, service_cidr=NEW, upstream=UPSTREAM), site.state
    )
    assert "cannot change a cluster IP in one write" in write
    assert risk.endswith("briefly unreachable from outside: default/edge")


def test_external_dns_service_of_any_name_follows_dns_address(site: Site, tmp_path) -> None:
    site.kubectl.apply(service("coredns", clusterIP="10.96.0.3"))
    site.kubectl.apply(service("neighbor", clusterIP="10.96.0.53"))

    def to(cidr, address):
        dns = {"provider": "external", "address": address}
        return change_to(site, tmp_path, "10.96.0.3", service_cidr=cidr, dns=dns)

    def problems(change):
        return "".join(KIND.problems(change, site.inventory, site.state, {}))

    assert problems(to("10.96.0.0/16", "10.96.0.3")) == ""
    assert "default/neighbor has 10.96.0.53" in problems(to("10.96.0.0/16", "10.96.0.53"))
    change = to(NEW, "172.20.0.53")
    site.act("move", "before", change)
    assert site.services()["coredns"]["spec"]["clusterIP"] == "172.20.0.53"
    site.act("move", "before", change.reverse())
    assert site.services()["coredns"]["spec"]["clusterIP"] == "10.96.0.3"


def test_growth_leaves_an_external_kube_dns_behind_a_cache_alone(site: Site, tmp_path) -> None:
    site.kubectl("delete", "service/kube-dns", "-n", "kube-system", "--ignore-not-found")
    site.kubectl(
        "create", "service", "clusterip", "kube-dns", "-n", "kube-system", "--tcp=53", "--clusterip=10.96.0.3"
    )
    dns = {"provider": "external", "address": "169.254.25.10"}
    growth = change_to(site, tmp_path, dns["address"], "10.96.0.0/16", service_cidr=OLD, dns=dns)
    site.act("remove", "before", growth)
    assert site.get("/api/v1/namespaces/kube-system/services/kube-dns")["spec"]["clusterIP"] == "10.96.0.3"


def test_workload_loses_one_ready_pod_at_a_time(site: Site) -> None:
    old = set(map(meta.uid_of, site.get("pods")["items"]))
    counts, stop = [], threading.Event()

    async def count_ready_pods(api):
        while not stop.is_set():
            pods = (await api.list(PODS)).items
            counts.append(
                sum(meta.is_condition_true(pod, "Ready") and not meta.is_deleting(pod) for pod in pods)
            )
            await asyncio.sleep(0.01)

    watcher = threading.Thread(target=site.call, args=(count_ready_pods,))
    watcher.start()
    try:
        replace_pods(site, lambda pod: meta.uid_of(pod) in old)
    finally:
        stop.set()
        watcher.join()
    assert min(counts) >= 2 and not old & set(map(meta.uid_of, site.get("pods")["items"]))


@pytest.mark.parametrize("obstacle", ["budget", "cordon"])
def test_replacement_stops_and_names_the_obstacle(site: Site, obstacle: str) -> None:
    old = set(map(meta.uid_of, site.get("pods")["items"]))
    if obstacle == "budget":
        site.kubectl("create", "pdb", "web", "--selector=app=web", "--min-available=3")
    else:
        site.kubectl("cordon", "-l", "kubernetes.io/os=linux")
    for _ in range(2):  # The second run knows nothing about the first.
        with pytest.raises(errors.VerifyError, match=r"default/web-.*(budget web|is not ready|was evicted)"):
            replace_pods(site, lambda pod: meta.uid_of(pod) in old, stall_seconds=1.5)
    assert len(old & set(map(meta.uid_of, site.get("pods")["items"]))) == (3 if obstacle == "budget" else 2)


def replace_pods(site: Site, selects, **options) -> None:
    site.call(lambda api: eviction.evict_pods(api, eviction.Request(selects=selects, **options), print))


def ready_count(site: Site) -> int:
    pods = site.get("pods")["items"]
    return sum(meta.is_condition_true(pod, "Ready") and not meta.is_deleting(pod) for pod in pods)


def test_workload_whose_new_pods_are_rejected_loses_one_pod_in_all_runs(site: Site) -> None:
    old = set(map(meta.uid_of, site.get("pods")["items"]))

    def replace(seconds):
        replace_pods(site, lambda pod: meta.uid_of(pod) in old, stall_seconds=seconds)

    def stops(reason, ready):
        with pytest.raises(errors.VerifyError, match=rf"default/web-.*({reason}|evicted|terminating)"):
            replace(1)
        assert ready_count(site) == ready

    def forget():
        site.kubectl("delete", "configmap", recovery.RECORD_NAME, "-n", recovery.RECORD_NAMESPACE)
        eventually(lambda: len(site.get("pods")["items"]) == ready_count(site), "the evicted pod's deletion")

    site.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    for _ in range(2):
        stops("has not created a new pod", 2)
    forget()
    stops("has not created a new pod", 1)
    forget()
    stops("is the last ready pod", 1)

    site.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce-")
    site.kubectl("scale", "deployment/web", "--replicas=2")
    replace(120)
    assert ready_count(site) == 2 and not old & set(map(meta.uid_of, site.get("pods")["items"]))
    assert site.call(recovery.read_losses) == []


@pytest.mark.parametrize("ending", ["scale", "delete"])
def test_workload_that_wants_fewer_pods_now_is_not_waited_for(site: Site, ending: str) -> None:
    workload = controllers.workload_of(site.get("pods")["items"][0])
    site.call(lambda api: recovery.write_losses(api, [recovery.Loss(workload, 3)]))
    site.kubectl(ending, "deployment/web", *(["--replicas=1"] if ending == "scale" else []))
    eventually(lambda: ready_count(site) < 2, "fewer pods")
    replace_pods(site, lambda pod: False, stall_seconds=120)
    assert site.call(recovery.read_losses) == []


def test_service_never_loses_its_external_ips_which_admission_might_not_give_back(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_detours(monkeypatch)
    site.kubectl.apply(service("outside", externalIPs=["192.0.2.80"]))
    before, stored, update = site.services()["outside"], [], rest.Client.update

    async def record(*arguments, **options):
        result = await update(*arguments, **options)
        if meta.name_of(result) == "outside":
            stored.append(result["spec"].get("externalIPs"))
        return result

    monkeypatch.setattr(rest.Client, "update", record)
    site.act("move", "before")
    assert stored and all(addresses == ["192.0.2.80"] for addresses in stored)
    assert without_address(site.services()["outside"]) == without_address(before)
