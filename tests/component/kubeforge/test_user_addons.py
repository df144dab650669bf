"""Add-ons in a real cluster are installed, restored after drift and removed, by kubectl and helm."""

import asyncio
import json
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from control_plane.api.resources import DEPLOYMENTS, NAMESPACES, SECRETS
from control_plane.client import config, rest
from kubeforge import api_session, errors
from kubeforge.addons import applied_records as notes
from kubeforge.addons import crashes, objects, report, waiting, webhook_cleanup
from kubeforge.dev import launch
from tests.component.kubeforge.addon_site import InventoryDirectory, program_directory

_THINGS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {kind: Thing, plural: things, singular: thing}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""
_THING = "apiVersion: example.org/v1\nkind: Thing\nmetadata: {name: one}\nspec: {size: 1}"


def _workload(kind: str, name: str, *, app: str = "web", **spec: Any) -> dict[str, Any]:
    pod: dict[str, Any] = {"containers": [{"name": "main", "image": "example.com/app:1"}]}
    if kind == "Job":
        pod["restartPolicy"] = "Never"
    else:
        spec["selector"] = {"matchLabels": {"app": app}}
    template = {"metadata": {"labels": {"app": app}}, "spec": pod}
    version = "batch/v1" if kind == "Job" else "apps/v1"
    return {
        "apiVersion": version,
        "kind": kind,
        "metadata": {"name": name},
        "spec": {**spec, "template": template},
    }


@pytest.fixture(scope="module")
def cluster() -> Iterator[launch.RunningCluster]:
    rules = ("--pods=app=job:run=0s,exit=0", "--pods=app=bad:run=0s,exit=3")
    with launch.start(launch.Options(nodes=1, arguments=rules)) as running:
        yield running


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, str], None]:
    return program_directory(tmp_path, monkeypatch)


@pytest.fixture
def site(
    tmp_path: Path, cluster: launch.RunningCluster, programs: Callable[[str, str], None]
) -> Iterator[InventoryDirectory]:
    programs("kubectl", "kubectl")
    instance = InventoryDirectory(tmp_path, cluster.kubeconfig)
    yield instance
    if shutil.which("helm") or not instance.run(
        "kubectl", "get", "secrets", "-A", "-l", "owner=helm", "-o", "name"
    ):
        instance.up()  # nothing stays for the next test


def test_addon_dependencies_are_applied_first_and_second_up_is_noop(site: InventoryDirectory) -> None:
    job = _workload("Job", "once", app="job", ttlSecondsAfterFinished=0)
    addon = {
        "name": "web",
        "namespace": "web",
        "manifests": [
            site.write("a/1.yaml", _THING, _workload("Deployment", "web", replicas=2)),
            site.write("a/2.yml", _THINGS, job, {"apiVersion": "v1", "kind": "List", "items": []}),
        ],
    }
    assert {"web: create Deployment web/web", "web: create Thing one"} <= set(site.plan(addon))
    changed, _ = site.up(addon)
    assert changed[0] == "create Namespace web"
    assert changed[1] == "create CustomResourceDefinition things.example.org"
    assert {"create Thing web/one", "create Deployment web/web", "create Job web/once"} <= set(changed)
    assert site.get("deployment", "web", "-n", "web")["status"]["availableReplicas"] == 2
    assert site.up(addon) == ([], ())
    assert site.plan(addon) == {}


def test_addon_reverts_user_edits_and_keeps_controller_fields(site: InventoryDirectory) -> None:
    addon = {"name": "web", "manifests": [site.write("web.yaml", _workload("Deployment", "web", replicas=1))]}
    site.up(addon)
    site.run("kubectl", "set", "image", "deployment/web", "main=example.com/other:1")
    site.run(
        "kubectl", "patch", "deployment", "web", "--field-manager=some-autoscaler",
        "-p", json.dumps({"spec": {"replicas": 2}}),
    )  # fmt: skip
    (diff,) = site.plan(addon).values()
    assert "example.com/other:1" in diff and "replicas" not in diff
    assert site.up(addon)[0] == ["update Deployment default/web"]
    spec = site.get("deployment", "web")["spec"]
    assert spec["template"]["spec"]["containers"][0]["image"] == "example.com/app:1"
    assert spec["replicas"] == 2
    assert site.up(addon)[0] == []


def test_pruning_keeps_objects_that_contain_foreign_objects(site: InventoryDirectory) -> None:
    first = site.write(
        "first.yaml", _THINGS, {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}
    )
    second = site.write("second.yaml", _THING)
    full = {"name": "web", "namespace": "web", "manifests": [first, second]}
    site.up(full)
    reduced = {**full, "manifests": [first]}
    assert list(site.plan(reduced)) == ["web: delete Thing web/one"]
    assert site.up(reduced)[0] == ["delete Thing web/one"]
    site.run("kubectl", "create", "configmap", "mine", "-n", "web")
    (site.folder / "mine.yaml").write_text(_THING)
    site.run("kubectl", "apply", "-f", str(site.folder / "mine.yaml"))
    changed, notes = site.up()
    assert changed == ["delete ConfigMap web/a"]
    assert notes == (
        (
            "add-on web: CustomResourceDefinition things.example.org is kept: it contains objects that "
            "do not belong to this add-on: Thing default/one"
        ),
        (
            "add-on web: Namespace web is kept: it contains objects that do not belong to this add-on: "
            "ConfigMap web/mine"
        ),
    )
    assert site.up() == ([], ())
    site.run("kubectl", "delete", "namespace/web", "crd/things.example.org")


@pytest.mark.parametrize("owner", ["of-the-user", "of-the-add-on"])
def test_crd_is_deleted_with_an_owned_object_only_if_the_owner_goes_too(
    site: InventoryDirectory, owner: str
) -> None:
    config_map = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "of-the-add-on"}}
    site.up({"name": "web", "manifests": [site.write("web.yaml", _THINGS, config_map)]})
    site.run("kubectl", "create", "configmap", "of-the-user")
    uid = site.get("configmap", owner)["metadata"]["uid"]
    thing = yaml.safe_load(_THING)
    thing["metadata"]["ownerReferences"] = [
        {"apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": uid}
    ]
    site.run("kubectl", "create", "-f", str(site.folder / site.write("mine.yaml", thing)))
    changed, _ = site.up()
    site.run("kubectl", "delete", "--ignore-not-found", "configmap/of-the-user", "crd/things.example.org")
    assert ("delete CustomResourceDefinition things.example.org" in changed) == (owner == "of-the-add-on")


@pytest.mark.parametrize(
    ("api_version", "name"), [("?/v1", "a"), ("../v1", "a"), ("v1", "a/b?c"), ("v1", "..")]
)
def test_malformed_owner_reference_does_not_stop_pruning(
    site: InventoryDirectory, api_version: str, name: str
) -> None:
    site.up({"name": "web", "manifests": [site.write("web.yaml", _THINGS)]})
    thing = yaml.safe_load(_THING)
    owner = {"apiVersion": api_version, "kind": "ConfigMap", "name": name, "uid": "1"}
    thing["metadata"]["ownerReferences"] = [owner]
    site.run("kubectl", "create", "-f", str(site.folder / site.write("mine.yaml", thing)))
    changed, notes = site.up()
    site.run("kubectl", "delete", "--ignore-not-found", "crd/things.example.org")
    assert len(changed) + len(notes) == 1


def test_shared_namespace_is_deleted_with_its_last_addon(site: InventoryDirectory) -> None:
    first, second = (
        {
            "name": name,
            "namespace": "shared",
            "manifests": [
                site.write(f"{name}.yaml", f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}")
            ],
        }
        for name in ("a", "b")
    )
    assert site.up(first, second)[0] == [
        "create Namespace shared",
        "create ConfigMap shared/a",
        "create ConfigMap shared/b",
    ]
    assert site.up(second) == (["delete ConfigMap shared/a"], ())
    assert site.up() == (["delete ConfigMap shared/b", "delete Namespace shared"], ())


def test_addon_report_lists_health_of_all_addons(site: InventoryDirectory) -> None:
    ready = {"name": "ready", "manifests": [site.write("r.yaml", _workload("Deployment", "r"))]}
    broken = {
        "name": "bad",
        "wait": False,
        "manifests": [site.write("b.yaml", _workload("Deployment", "b", app="bad"))],
    }
    new = {"name": "new", "kustomize": "k"}
    site.up(ready, broken, {**ready, "name": "old", "namespace": "old"})

    async def read_statuses() -> dict[str, tuple[str, bool]]:
        async with api_session.connect(site.state) as api:
            statuses = await report.addon_statuses(api, site.inventory(ready, broken, new))
            return {row.name: (row.problem, row.due) for row in statuses}

    rows = asyncio.run(read_statuses())
    assert list(rows) == ["cluster-dns", "metrics-server", "node-storage", "ready", "bad", "new", "old"]
    assert rows["ready"] == ("", False)
    assert rows["bad"][0].startswith("Deployment default/b: 0 of 1 pods are ready") and not rows["bad"][1]
    assert rows["new"] == ("not installed yet; `kubeforge up` installs it", True)
    assert rows["old"] == ("no longer in the inventory; `kubeforge up` removes it", True)
    # This cluster is for development: it has none of them.
    assert rows["node-storage"] == ("its driver is not registered on cp1", False)
    assert rows["cluster-dns"] == ("Service kube-dns has no endpoints", False)


def test_addon_failure_names_addon_object_and_pod_status(site: InventoryDirectory) -> None:
    broken = {
        "name": "bad",
        "timeout": "3s",
        "manifests": [site.write("b.yaml", _workload("Deployment", "b", app="bad"))],
    }
    with pytest.raises(errors.VerifyError) as failed:
        site.up(broken)
    message = failed.value.message
    assert message.startswith(
        "add-on bad is not ready after 3 s: Deployment default/b: 0 of 1 pods are ready; pod b-"
    )
    assert "container main" in message and "exited with code 3" in message
    assert site.up()[0] == ["delete Deployment default/b"]  # what failed is known, too


def test_rejected_manifest_is_reported_with_line_number(site: InventoryDirectory) -> None:
    service = "apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec:\n  ports:\n  - port: 99999\n"
    with pytest.raises(
        errors.VerifyError, match=r"add-on a: Service a \(.*/a.yaml:6\): Service \"a\" is invalid"
    ):
        site.up({"name": "a", "manifests": [site.write("a.yaml", service)]})


def test_addon_secret_values_are_never_shown(site: InventoryDirectory) -> None:
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}}
    addon = {
        "name": "s",
        "manifests": [site.write("s.yaml", {**secret, "stringData": {"a": "hunter1", "b": "-"}})],
    }
    site.up(addon)
    site.write("s.yaml", {**secret, "stringData": {"a": "hunter2"}})
    (diff,) = site.plan(addon).values()
    assert "-  a: (hidden, old)" in diff and "+  a: (hidden, new)" in diff and "-  b: (hidden)" in diff
    site.up(addon)
    assert list(site.get("secret", "s")["data"]) == ["a"]


def test_kustomize_addon_is_built_and_applied(site: InventoryDirectory) -> None:
    site.write("k/map.yaml", {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}})
    site.write("k/kustomization.yaml", {"resources": ["map.yaml"], "namePrefix": "my-"})
    assert site.up({"name": "k", "kustomize": "k"})[0] == ["create ConfigMap default/my-a"]


@pytest.fixture(params=["helm-3.12", "helm-4.3"])
def chart(
    request: pytest.FixtureRequest, site: InventoryDirectory, programs: Callable[[str, str], None]
) -> dict[str, Any]:
    """A chart with a CRD, a custom resource, a workload and a hook."""
    programs("helm", request.param)
    site.write("chart/Chart.yaml", {"apiVersion": "v2", "name": "shop", "version": "1.0.0"})
    site.write("chart/values.yaml", {"replicas": 1})
    site.write("chart/crds/things.yaml", _THINGS)
    hook = _workload("Job", "before", app="job")
    hook["metadata"]["annotations"] = {"helm.sh/hook": "pre-install,pre-upgrade"}
    web = yaml.safe_dump(_workload("Deployment", "web", replicas="REPLICAS"))
    site.write("chart/templates/all.yaml", _THING, hook, web.replace("REPLICAS", "{{ .Values.replicas }}"))
    return {"name": "shop", "namespace": "shop", "chart": {"name": "./chart", "values": {"replicas": 2}}}


def test_chart_addon_is_installed_and_removed_as_helm_release(
    site: InventoryDirectory, chart: dict[str, Any]
) -> None:
    planned = site.plan(chart)
    assert {"shop: install Release shop/shop", "shop: create Deployment shop/web"} <= set(planned)
    assert site.up(chart)[0] == ["create Namespace shop", "create Release shop/shop"]
    (release,) = json.loads(site.run("helm", "list", "-n", "shop", "-o", "json"))
    assert (release["name"], release["status"]) == ("shop", "deployed")
    assert site.get("job", "before", "-n", "shop")["status"]["succeeded"] == 1
    assert (site.up(chart), site.plan(chart)) == (([], ()), {})

    site.run("kubectl", "scale", "deployment/web", "-n", "shop", "--replicas=5")
    assert "Deployment shop/web was changed" in " ".join(site.plan(chart).values())
    assert site.up(chart)[0] == ["update Release shop/shop"]
    assert site.get("deployment", "web", "-n", "shop")["spec"]["replicas"] == 2

    chart["chart"]["values"] = {"replicas": 3}
    assert "+  replicas: 3" in site.plan(chart)["shop: update Deployment shop/web"]
    site.up(chart)
    site.run("helm", "rollback", "shop", "-n", "shop")
    assert "revision 4 was not installed by KubeForge" in " ".join(site.plan(chart).values())
    site.up(chart)
    assert site.get("deployment", "web", "-n", "shop")["spec"]["replicas"] == 3

    assert "shop: delete Namespace shop" in site.plan()
    assert site.up()[0] == ["delete Release shop/shop", "delete Namespace shop"]
    assert json.loads(site.run("helm", "list", "-A", "-o", "json")) == []


def _list_of(*items: Any, kind: str = "List") -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": kind, "items": list(items) or None}


def _config_map(name: str) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": "1"}}


def test_chart_may_render_lists(site: InventoryDirectory, chart: dict[str, Any]) -> None:
    untyped = {"metadata": {"name": "b"}, "data": {"a": "1"}}
    lists = _list_of(_config_map("a")), "# nothing", _list_of(untyped, kind="ConfigMapList")
    site.write("chart/templates/all.yaml", *lists, {**_list_of(), "items": []})
    assert {"shop: create ConfigMap shop/a", "shop: create ConfigMap shop/b"} <= set(site.plan(chart))
    site.up(chart)
    assert (site.up(chart), site.plan(chart)) == (([], ()), {})
    site.run("kubectl", "delete", "configmap", "b", "-n", "shop")
    assert "shop: create ConfigMap shop/b" in site.plan(chart)
    assert "shop: uninstall Release shop/shop" in site.plan()


def test_manifests_may_contain_nested_lists(site: InventoryDirectory) -> None:
    untyped = _list_of({"metadata": {"name": "b"}}, kind="ConfigMapList")
    nested = _list_of(None, _list_of(_config_map("a"), untyped), _list_of())
    addon = {"name": "lists", "manifests": [site.write("lists.yaml", nested, "", "null")]}
    assert sorted(site.up(addon)[0]) == ["create ConfigMap default/a", "create ConfigMap default/b"]
    assert site.plan(addon) == {}


def test_unready_chart_reports_reason(site: InventoryDirectory, chart: dict[str, Any]) -> None:
    site.write("chart/templates/bad.yaml", _workload("Deployment", "bad", app="bad"))
    with pytest.raises(errors.VerifyError) as failed:
        site.up({**chart, "timeout": "3s"})
    assert failed.value.message.startswith("add-on shop: helm: ")
    assert "Deployment shop/bad" in failed.value.message and "exited with code 3" in failed.value.message
    (site.folder / "chart/templates/bad.yaml").unlink()
    assert site.up(chart)[0] == ["update Release shop/shop"]


def _crashing(name: str) -> dict[str, Any]:
    workload = _workload("Deployment", name)
    workload["spec"]["template"]["metadata"]["annotations"] = {
        "simulation.kubeforge.io/behaviour": "ready=60s,run=1s,exit=3",
        "simulation.kubeforge.io/logs": "starting\n\x1b[2Jno DATABASE_URL\n",
    }
    return workload


@pytest.fixture
def _short_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crashes, "MIN_RESTARTS", 1)
    monkeypatch.setattr(crashes, "PATIENCE", 0.0)


@pytest.mark.usefixtures("_short_patience")
def test_crash_loop_ends_the_wait_early_with_the_log(site: InventoryDirectory) -> None:
    with pytest.raises(errors.VerifyError) as failed:
        site.up({"name": "bad", "manifests": [site.write("b.yaml", _crashing("b"))]})
    assert failed.value.message.startswith("add-on bad keeps crashing: Deployment default/b: ")
    assert failed.value.message.endswith(":\n  | starting\n  | \\u001b[2Jno DATABASE_URL")
    assert any(text.startswith("waiting for Deployment default/b: ") for text in site.messages)


@pytest.mark.usefixtures("_short_patience")
async def test_crash_loop_is_not_final_while_an_operator_starts_a_database(
    cluster: launch.RunningCluster,
) -> None:
    async with rest.Client(config.load_kubeconfig(str(cluster.kubeconfig))) as api:
        await api.create(NAMESPACES, {"metadata": {"name": "operated"}})
        database = _workload("Deployment", "db", app="db")
        database["spec"]["template"]["metadata"]["annotations"] = {
            "simulation.kubeforge.io/behaviour": "ready=600s"
        }
        for workload in (database, _crashing("web")):
            await api.create(DEPLOYMENTS, workload, "operated")
        watched = [(DEPLOYMENTS, objects.Key("apps", "Deployment", "operated", "web"))]
        detector, unready = crashes.Detector(600), []

        async def is_final(restarts: int) -> bool:
            crash = msgspec.structs.replace(unready[0].crash, restarts=restarts, is_running=False)
            crashing = msgspec.structs.replace(unready[0], crash=crash)
            return bool(await waiting.find_crash_loop(api, detector, [crashing]))

        async with asyncio.timeout(60):
            while not (unready and unready[0].crash):
                await asyncio.sleep(0.1)
                unready = await waiting.find_unready(api, watched)
            assert [await is_final(3), await is_final(4)] == [False, False]
            await api.delete(DEPLOYMENTS, "db", "operated")
            restarts = 5
            while not await is_final(restarts := restarts + 1):
                await asyncio.sleep(0.1)
                assert restarts < 500
        await api.delete(NAMESPACES, "operated")


@pytest.mark.usefixtures("_short_patience")
def test_crashing_upgrade_is_stopped_and_rolled_back_without_deleting_data(
    site: InventoryDirectory, chart: dict[str, Any]
) -> None:
    site.write("chart/templates/all.yaml", _workload("Deployment", "web"))
    site.up(chart)
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "new"}, "spec": spec}
    site.write("chart/templates/all.yaml", _crashing("web"), claim)
    with pytest.raises(errors.VerifyError) as failed:
        site.up(chart)
    message = failed.value.message
    assert message.startswith("add-on shop keeps crashing: Deployment shop/web: ")
    assert "no DATABASE_URL\nThe release was rolled back to revision 1.\n" in message
    assert "After that" not in message and "shop/new is kept" in message
    assert not site.get("deployment", "web", "-n", "shop")["spec"]["template"]["metadata"].get("annotations")
    site.run("kubectl", "delete", "pvc", "new", "-n", "shop")
    site.write("chart/templates/all.yaml", _workload("Deployment", "web"))
    assert site.plan(chart) == {}, "the earlier chart is installed again"


def test_interrupted_helm_upgrade_is_resumed_only_if_kubeforge_started_it(
    site: InventoryDirectory, chart: dict[str, Any]
) -> None:
    site.up(chart)
    asyncio.run(_simulate_interrupted_upgrade(site, recorded=False))
    with pytest.raises(
        errors.VerifyError, match=r"another Helm operation is in progress on its release \(pending-upgrade\)"
    ):
        site.up(chart)
    asyncio.run(_simulate_interrupted_upgrade(site, recorded=True))
    assert site.up(chart)[0] == ["update Release shop/shop"]
    history = json.loads(site.run("helm", "history", "shop", "-n", "shop", "-o", "json"))
    assert [entry["status"] for entry in history] == ["superseded", "deployed"]


async def _simulate_interrupted_upgrade(site: InventoryDirectory, *, recorded: bool) -> None:
    """Leaves the Helm release and our record as they are after both programs are killed."""
    async with api_session.connect(site.state) as api:
        (release,) = (await api.list(SECRETS, "shop", label_selector="owner=helm")).items
        release["metadata"]["labels"]["status"] = "pending-upgrade"
        await api.update(SECRETS, release)
        if recorded:
            record = (await notes.read(api))["shop"]
            await notes.write(api, msgspec.structs.replace(record, unfinished=True))


def test_addon_can_switch_from_chart_to_manifests(site: InventoryDirectory, chart: dict[str, Any]) -> None:
    site.up(chart)
    as_manifests = {
        "name": "shop",
        "namespace": "shop",
        "manifests": [site.write("a.yaml", _workload("Deployment", "web"))],
    }
    assert "shop: uninstall Release shop/shop" in site.plan(as_manifests)
    assert "shop: delete Namespace shop" not in site.plan(as_manifests)
    assert site.up(as_manifests)[0] == ["delete Release shop/shop", "create Deployment shop/web"]
    assert site.up()[0] == ["delete Deployment shop/web", "delete Namespace shop"]


def _unreachable_webhook(name: str, **fields: Any) -> dict[str, Any]:
    """A webhook with nothing listening at its URL."""
    rule = {"apiGroups": [""], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["services"]}
    hook = {
        "name": f"{name}.example.org",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"url": "https://127.0.0.1:1/"},
        "rules": [rule],
        **fields,
    }
    kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
    return {**kind, "metadata": {"name": name}, "webhooks": [hook]}


def _run_webhook_cleanup(site: InventoryDirectory, *addons: dict[str, Any]) -> list[str]:
    return webhook_cleanup.delete_broken_webhooks(
        webhook_cleanup.find_stale_webhooks(site.read(*addons), site.state), site.state
    )


def test_webhook_of_removed_addon_is_deleted_first(site: InventoryDirectory) -> None:
    addon = {"name": "guard", "manifests": [site.write("guard.yaml", _unreachable_webhook("guard"))]}
    site.up(addon)
    assert _run_webhook_cleanup(site, addon) == []
    assert _run_webhook_cleanup(site) == ["add-on guard: ValidatingWebhookConfiguration guard is removed"]
    assert site.get("validatingwebhookconfigurations")["items"] == []


def test_webhook_cleanup_deletes_only_unreachable_webhook_of_changed_addon(site: InventoryDirectory) -> None:
    harmless = _unreachable_webhook("harmless", failurePolicy="Ignore")
    addon = {
        "name": "guard",
        "manifests": [site.write("guard.yaml", _unreachable_webhook("guard"), harmless)],
    }
    site.up(addon)
    site.write("guard.yaml", _unreachable_webhook("guard", failurePolicy="Ignore"), harmless)
    (line,) = _run_webhook_cleanup(site, addon)
    assert "ValidatingWebhookConfiguration guard cannot be called" in line
    assert site.up(addon)[0] == ["create ValidatingWebhookConfiguration guard"]


def test_webhook_of_removed_chart_is_deleted(site: InventoryDirectory, chart: dict[str, Any]) -> None:
    site.write("chart/templates/guard.yaml", _unreachable_webhook("guard"))
    site.up(chart)
    assert _run_webhook_cleanup(site) == ["add-on shop: ValidatingWebhookConfiguration guard is removed"]
