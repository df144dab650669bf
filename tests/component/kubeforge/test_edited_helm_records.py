"""A namespace's users can edit a Helm add-on's records, which must affect nothing else."""

import asyncio
import base64
import gzip
import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.api.resources import SECRETS, VALIDATING_ADMISSION_POLICIES
from kubeforge import api_session, errors
from kubeforge.addons import applied_records, helm_commands, release_lock, report
from kubeforge.dev import launch
from tests.component.kubeforge.addon_site import InventoryDirectory, program_directory

SHOP = {"name": "shop", "namespace": "default", "chart": {"name": "./chart"}}
ROLE = "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {name: %s}\n"
HOOK = ROLE % "cleanup, annotations: {helm.sh/hook: pre-delete}"


@pytest.fixture(params=["helm-3.12", "helm-4.3"])
def site(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[InventoryDirectory]:
    with launch.start(launch.Options(nodes=0)) as cluster:
        add_program = program_directory(tmp_path, monkeypatch)
        add_program("helm", request.param)
        add_program("kubectl", "kubectl-1.37")
        site = InventoryDirectory(tmp_path, cluster.kubeconfig)
        site.write("chart/Chart.yaml", {"apiVersion": "v2", "name": "shop", "version": "1.0.0"})
        site.write("chart/templates/all.yaml", ROLE % '{{ .Values.role | default "shop" }}', HOOK)
        site.up(SHOP)
        yield site


def call(site: InventoryDirectory, work: Callable[..., Any]) -> Any:
    async def run() -> Any:
        async with api_session.connect(site.state) as api:
            return await work(api)

    return asyncio.run(run())


def edit(site: InventoryDirectory, revision: int, **fields: Any) -> dict[str, Any]:
    """Replace fields of a record, and return the old record."""
    secret = call(site, lambda api: api.get(SECRETS, f"sh.helm.release.v1.shop.v{revision}", "default"))
    old = json.loads(gzip.decompress(base64.b64decode(base64.b64decode(secret["data"]["release"]))))
    packed = base64.b64encode(base64.b64encode(gzip.compress(json.dumps(old | fields).encode())))
    call(site, lambda api: api.update(SECRETS, secret | {"data": {"release": packed.decode()}}))
    return dict(old)


def test_edited_helm_record_affects_no_other_object_or_addon(site: InventoryDirectory) -> None:
    site.run("kubectl", "create", "clusterrole", "victim", "--verb=get", "--resource=pods")
    other = {"name": "other", "manifests": [site.write("other.yaml", ROLE % "other")]}
    changed = {**SHOP, "chart": {"name": "./chart", "values": {"a": 1}}}
    hook = {"name": "a", "kind": "ClusterRole", "manifest": ROLE % "evil", "events": ["pre-delete"]}
    for fields, addons in (
        ({"manifest": ROLE % "victim"}, (changed, other)),
        ({"manifest": (ROLE % "victim").replace("ClusterRole", "clusterrole")}, (other,)),
        ({"namespace": "kube-system"}, (changed, other)),
        ({"manifest": "["}, (changed, other)),
        ({"hooks": [hook]}, (other,)),
    ):
        original = edit(site, 1, **fields)
        assert "shop: skip Release default/shop" in site.plan(*addons)
        with pytest.raises(errors.VerifyError, match=r"shop is skipped.*sh.helm.release.v1.shop.v1"):
            site.up(*addons)
        edit(site, 1, **original)
    names = {role["metadata"]["name"] for role in site.get("clusterroles")["items"]}
    assert names & {"victim", "other", "shop", "evil"} == {"victim", "other", "shop"}

    edit(site, 1, config={"role": "evil"})
    site.run("kubectl", "delete", "clusterrole", "shop")
    site.up(SHOP)
    assert site.get("clusterrole", "shop")

    site.run("kubectl", "create", "secret", "generic", "note")
    site.run("kubectl", "label", "secret", "note", "owner=helm", "name=shop", "version=9")
    assert "Secret default/note is ignored" in site.up(SHOP)[1][0]
    assert not call(site, lambda api: report.addon_statuses(api, site.inventory(SHOP)))[-1].problem


def test_cluster_scoped_objects_and_hooks_of_an_older_release_keep_working(site: InventoryDirectory) -> None:
    record = call(site, applied_records.read)["shop"]
    call(site, lambda api: applied_records.write(api, msgspec.structs.replace(record, uninstall_hooks=())))
    site.run("kubectl", "annotate", "clusterrole", "shop", "meta.helm.sh/release-name-")
    assert site.up(SHOP)[0] == ["update Release default/shop"]
    assert site.plan(SHOP) == {}

    renamed = {**SHOP, "chart": {"name": "./chart", "values": {"role": "renamed"}}}
    assert "shop: delete ClusterRole shop" in site.plan(renamed)
    site.up(renamed)
    assert "shop: delete ClusterRole renamed" in site.plan()
    assert site.up()[0] == ["delete Release default/shop"]
    assert site.get("clusterrole", "cleanup")


def test_helm_records_cannot_be_edited_after_they_were_checked(
    site: InventoryDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.run("kubectl", "create", "rolebinding", "ana", "--clusterrole=cluster-admin", "--user=ana")
    user = ["kubectl", f"--kubeconfig={site.state.super_admin_kubeconfig}", "--as=ana"]
    record = "secret/sh.helm.release.v1.shop.v1"
    refusals = []
    run_helm = helm_commands.Helm._run_helm

    async def edit_first(self: helm_commands.Helm, arguments: list[str], stdin: bytes = b"") -> bytes:
        if arguments[0] in ("upgrade", "uninstall"):
            for command in (["label", record, "owner-"], ["delete", record]):
                result = await asyncio.to_thread(
                    subprocess.run, user + command, capture_output=True, timeout=60
                )
                refusals.append(b"kubeforge is running Helm" in result.stderr)
        return await run_helm(self, arguments, stdin)

    monkeypatch.setattr(helm_commands.Helm, "_run_helm", edit_first)
    site.up({**SHOP, "chart": {"name": "./chart", "values": {"a": 1}}})
    site.up()
    assert refusals == [True] * 4
    assert "kubeforge-helm-lock" not in site.run("kubectl", "get", "validatingadmissionpolicies")


@pytest.mark.parametrize("site", ["helm-4.3"], indirect=True)
def test_objects_of_any_shape_in_a_helm_record_crash_nothing(site: InventoryDirectory) -> None:
    site.run("kubectl", "create", "secret", "generic", "a", "--from-literal=a=b")
    site.run("kubectl", "create", "deployment", "a", "--image=a")
    kinds = (("v1", "Secret"), ("batch/v1", "Job"), ("apps/v1", "Deployment"), ("apps/v2", "Deployment"))
    values = (
        1,
        "a",
        [1],
        {"a": [None]},
        {"template": [{"name": {}}]},
        {"template": {"spec": {"containers": [1]}}},
    )
    documents = [
        {"apiVersion": version, "kind": kind, "metadata": {"name": "a"}, "stringData": {"a": 1}, field: value}
        for version, kind in kinds
        for field in ("spec", "data")
        for value in values
    ]
    edit(site, 1, manifest="\n---\n".join(map(json.dumps, documents)))
    assert "shop: upgrade Release default/shop" in site.plan(SHOP)
    assert call(site, lambda api: report.addon_statuses(api, site.inventory(SHOP)))[-1].name == "shop"


def test_release_whose_upgrade_failed_can_be_uninstalled(site: InventoryDirectory) -> None:
    invalid = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: Invalid_Name}"
    site.write("chart/templates/all.yaml", ROLE % "shop", HOOK.replace("cleanup", "cleanup-v2"), invalid)
    with pytest.raises(errors.VerifyError, match="Invalid_Name"):
        site.up(SHOP | {"chart": {"name": "./chart", "rollback": False}})
    assert site.up()[0] == ["delete Release default/shop"]
    assert site.get("clusterrole", "cleanup-v2")


@pytest.mark.parametrize("site", ["helm-4.3"], indirect=True)
def test_rollback_applies_only_what_the_chart_has_rendered(site: InventoryDirectory) -> None:
    invalid = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: Invalid_Name}"
    site.write("chart/templates/all.yaml", ROLE % "shop, labels: {version: two}", invalid)
    hook = {"name": "a", "kind": "ClusterRole", "manifest": ROLE % "added", "events": ["pre-rollback"]}
    edit(site, 1, hooks=[hook])
    with pytest.raises(errors.VerifyError, match="was rolled back to revision 1"):
        site.up(SHOP)
    assert "version" not in site.get("clusterrole", "shop")["metadata"]["labels"]
    edit(site, 3, manifest=f"{ROLE % 'shop'}---\n{ROLE % 'added'}")
    with pytest.raises(errors.VerifyError, match=r"not rolled back, .* no checksum of ClusterRole added"):
        site.up(SHOP)
    assert not site.run("kubectl", "get", "clusterrole", "added", "--ignore-not-found")


@pytest.mark.parametrize("site", ["helm-4.3"], indirect=True)
def test_helm_failure_does_not_approve_the_hooks_of_an_older_record(site: InventoryDirectory) -> None:
    hook = {"name": "a", "kind": "ClusterRole", "manifest": ROLE % "evil", "events": ["pre-delete"]}
    edit(site, 1, hooks=[hook])
    site.write("chart/templates/all.yaml", '{{ fail "broken" }}')
    with pytest.raises(errors.VerifyError, match="broken"):
        site.up(SHOP)
    with pytest.raises(errors.VerifyError, match="shop is skipped"):
        site.up()


def test_kept_object_can_move_to_another_release(site: InventoryDirectory) -> None:
    annotations = ("helm.sh/resource-policy=keep", "meta.helm.sh/release-name=other")
    site.run("kubectl", "annotate", "--overwrite", "clusterrole", "shop", *annotations)
    site.up({**SHOP, "chart": {"name": "./chart", "values": {"role": "renamed"}}})
    assert site.get("clusterrole", "shop")


@pytest.mark.parametrize("site", ["helm-4.3"], indirect=True)
def test_next_run_deletes_the_lock_of_an_interrupted_one(site: InventoryDirectory) -> None:
    spec = release_lock._policy_spec("default", {"owner": "helm", "name": "shop"}, "locked")
    policy = {"metadata": {"name": release_lock.NAME}, "spec": spec}
    call(site, lambda api: api.create(VALIDATING_ADMISSION_POLICIES, policy))
    assert site.up(SHOP)[0] == []
    assert release_lock.NAME not in site.run("kubectl", "get", "validatingadmissionpolicies")
