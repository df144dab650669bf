"""A deleted namespace comes back through a real API server, whose controllers race with the restore."""

import base64
import contextlib
import datetime
import io
import os
import subprocess

import pytest

from control_plane.api import meta, resources
from control_plane.dev.simulation import behaviour
from control_plane.lib.datastore_files import archive, retention, snapshot
from kubeforge import errors, progress
from kubeforge.addons import applied_records, objects
from kubeforge.backups import locations
from kubeforge.backups import record as manual_backups
from kubeforge.backups.partial import finding, lost_addons, model, writing
from kubeforge.change import executor
from kubeforge.change.step import Context
from kubeforge.commands import partial_restore
from kubeforge.consent import NO_CONSENT, Consent, Question
from kubeforge.dev import launch
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.volumes.agents import Agents
from tests.component.dev.conftest import KUBECTL
from tests.component.dev.effects_site import Site
from tests.support.waiting import eventually

CRDS = resources.GroupVersionResource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", False
)
DATABASES = resources.GroupVersionResource("example.com", "v1", "databases", "Database")
HELM = KUBECTL.with_name("helm-4.3")
pytestmark = pytest.mark.skipif(not HELM.exists(), reason="Helm is available only for x86-64")
CHART = """
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: {{ .Release.Namespace }}}
data: {color: {{ .Values.color }}}
"""


class Shop(Site):
    def __init__(self, cluster, directory):
        super().__init__(cluster, directory, "shop")
        self.directory, self.file = directory, str(directory / "backup.tar")
        root_ca = eventually(lambda: self.get(resources.CONFIG_MAPS, "kube-root-ca.crt"), "the CA")
        states.write_atomic(self.state.pki_dir / "ca.crt", root_ca["data"]["ca.crt"].encode())

    def get(self, resource, name, namespace="shop"):
        listed = self.call(lambda api: api.list(resource, namespace)).items
        return next((obj for obj in listed if meta.name_of(obj) == name), None)

    def helm(self, *arguments):
        command = [HELM, f"--kubeconfig={self.state.super_admin_kubeconfig}"]
        environment = os.environ | {"HOME": str(self.directory)}
        result = subprocess.run(
            [*command, *arguments], capture_output=True, text=True, timeout=120, env=environment
        )
        assert result.returncode == 0, result.stderr

    def back_up(self):
        data = self.directory / "copy.db"
        snapshot.save(snapshot.Source(sqlite=str(next(self.directory.rglob("state.db")))), data)
        manifest = archive.Manifest(time=meta.format_time(datetime.datetime.now(datetime.UTC)))
        archive.write(self.directory / "backup.tar", manifest, data, b"")

    def restore(self, given=NO_CONSENT, target="shop", **fields):
        """Returns the plan."""
        request = model.Request(namespace="shop", target=target, file=self.file, **fields)
        agents, now = Agents(self.inventory(), self.state), datetime.datetime.now(datetime.UTC)
        observed = partial_restore.observe(agents, request, "the command", given, print)
        with contextlib.closing(progress.PlainReporter(io.StringIO())) as view:
            context = Context(state=self.state, reporter=view, now=now, consent=given)
            executor.run(context, partial_restore.plan(agents, observed))
        print(text := "\n".join(partial_restore.describe(observed, now)))
        return text


def fill(shop):
    version = {"name": "v1", "served": True, "storage": True, "subresources": {"status": {}}}
    version["schema"] = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    names = {"plural": "databases", "kind": "Database"}
    spec = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    shop.create(CRDS, "databases.example.com", spec=spec)
    (shop.directory / "chart/templates").mkdir(parents=True)
    (shop.directory / "chart/Chart.yaml").write_text("apiVersion: v2\nname: chart\nversion: 1.0.0\n")
    (shop.directory / "chart/templates/settings.yaml").write_text(CHART)
    shop.helm("install", "app", shop.directory / "chart", "-n", "shop", "--set=color=blue")
    database = shop.create(DATABASES, "db", spec={"instances": 1})
    shop.call(lambda api: api.update_status(DATABASES, database | {"status": {"systemID": "7"}}))
    owner = meta.new_controller_reference(database, meta.gvk_of(database))
    secret = {"metadata": {"name": "db", "ownerReferences": [owner]}, "stringData": {"password": "one"}}
    shop.call(lambda api: api.create(resources.SECRETS, secret, "shop"))
    # The garbage collector keeps an object whose owner it cannot look up.
    odd_owners = [("v1", "Node", "a/b"), ("v1", "Binding", "b"), ("v1", "Secret", "..")]
    odd = [{"apiVersion": api, "kind": kind, "name": name, "uid": kind} for api, kind, name in odd_owners]
    odd = {"metadata": {"name": "odd", "ownerReferences": [*odd, owner]}}
    shop.call(lambda api: api.create(resources.CONFIG_MAPS, odd, "shop"))
    token = {"name": "token", "annotations": {"kubernetes.io/service-account.name": "default"}}
    token = {"metadata": token, "type": "kubernetes.io/service-account-token"}
    shop.call(lambda api: api.create(resources.SECRETS, token, "shop"))
    for name in ("web", "admin"):
        shop.create(
            resources.SERVICES,
            name,
            spec={"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80}]},
        )
    size = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    disk = {"capacity": {"storage": "1Gi"}, "nfs": {"server": "nfs.invalid", "path": "/shop"}}
    shop.create(resources.PERSISTENT_VOLUMES, "disk", spec=size | disk)
    shop.create(
        resources.PERSISTENT_VOLUME_CLAIMS,
        "data",
        spec=size | {"resources": {"requests": {"storage": "1Gi"}}},
    )
    shop.deploy("web", volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}])
    pod = {"restartPolicy": "Never", "containers": [{"name": "main", "image": "migrate"}]}
    template = {"metadata": {"annotations": {behaviour.ANNOTATION: "run=10ms"}}, "spec": pod}
    shop.create(resources.JOBS, "migrate", spec={"template": template})
    shop.create(resources.RESOURCE_QUOTAS, "pods", spec={"hard": {"pods": "9", "secrets": "9"}})
    shop.patch(resources.SERVICE_ACCOUNTS, "default", {"imagePullSecrets": [{"name": "registry"}]})
    eventually(lambda: meta.is_condition_true(shop.get(resources.JOBS, "migrate"), "Complete"), "the Job")
    eventually(lambda: shop.get(resources.SECRETS, "token").get("data"), "the token")
    shop.wait_for_ready(1)


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    directory = tmp_path_factory.mktemp("restore")
    with launch.start(launch.Options(data=directory / "data")) as cluster:
        site = Shop(cluster, directory)
        fill(site)
        site.back_up()
        yield site


def test_copy_under_another_name_shares_nothing_with_the_original(shop):
    with pytest.raises(Question, match="PVC data would start empty, because its PV disk has no copies"):
        shop.restore(target="copy")
    assert not shop.get(resources.NAMESPACES, "copy")
    shop.restore(Consent(empty_datastore=True), "copy")
    original, copy = (shop.get(resources.SERVICES, "web", name)["spec"] for name in ("shop", "copy"))
    assert original["clusterIP"] != copy["clusterIP"]
    assert "volumeName" not in shop.get(resources.PERSISTENT_VOLUME_CLAIMS, "data", "copy")["spec"]
    shop.helm("uninstall", "app", "-n", "copy")
    assert shop.get(resources.CONFIG_MAPS, "settings") and not shop.get(
        resources.CONFIG_MAPS, "settings", "copy"
    )


def test_manual_backup_takes_its_place_among_the_scheduled_ones(shop, monkeypatch):
    now = datetime.datetime.fromtimestamp(os.path.getmtime(shop.file), datetime.UTC)
    older, newer = (retention.backup_file_name("c", now + datetime.timedelta(seconds=gap)) for gap in (-2, 2))
    monkeypatch.setattr(locations, "list_backups", lambda inventory, state: ([older, newer], []))
    manual_backups.record_manual_backup(shop.state, shop.file, now)
    try:
        assert finding.newest_first(shop.inventory(), shop.state, print) == [newer, shop.file, older]
    finally:
        shop.call(lambda api: api.delete(resources.CONFIG_MAPS, "kubeforge-last-backup", "kube-system"))


def test_single_object_is_replaced_only_with_consent(shop):
    shop.patch(resources.SECRETS, "db", {"stringData": {"password": "two"}})
    with pytest.raises(Question, match="Secret db exists and differs"):
        shop.restore(names=("secret/db",))
    assert "keep        Secret db" in shop.restore(keeps_existing=True)
    assert "differs in data.password" in shop.restore(Consent(replacement=True), names=("secret/db",))
    assert base64.b64decode(shop.get(resources.SECRETS, "db")["data"]["password"]) == b"one"


def test_backup_is_opened_once_for_the_gaps_that_it_cannot_fill(shop, monkeypatch, tmp_path):
    opened, open_backup = [], locations.open_local_backup
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(locations, "list_backups", lambda inventory, state: ([shop.file], []))
    monkeypatch.setattr(locations, "open_local_backup", lambda *it: opened.append(it) or open_backup(*it))

    def find(*namespaces):
        gaps = [lost_addons.Gap(name, name) for name in namespaces]
        return len(lost_addons.find_losses(shop.inventory(), shop.state, gaps)), len(opened)

    assert [find("a", "b"), find("a", "b"), find("b")] == [(0, 1)] * 3
    assert [find("b", "shop"), find("b", "shop"), find("b")] == [(1, 2), (1, 3), (0, 3)]
    os.utime(shop.file)
    assert find("b") == (0, 4)


def test_deleted_namespace_works_again_after_an_interrupted_restore(shop, monkeypatch):
    web, admin = (shop.get(resources.SERVICES, name)["spec"] for name in ("web", "admin"))
    old_token = shop.get(resources.SECRETS, "token")["data"]["token"]
    keys = (objects.Key("apps", "Deployment", "shop", "web"),)
    record = applied_records.AppliedRecord(name="shop", source="manifests", objects=keys)
    shop.call(lambda api: applied_records.write(api, record))
    assert not shop.call(lambda api: lost_addons.find_gaps(api, ["shop"]))
    shop.delete(resources.NAMESPACES, "shop")
    eventually(lambda: not shop.get(resources.NAMESPACES, "shop"), "the deletion")
    shop.delete(CRDS, "databases.example.com")
    eventually(lambda: not shop.items(CRDS), "the deletion of the CRD")
    intruder = {"metadata": {"name": "other"}, "spec": {"type": "NodePort", "ports": admin["ports"]}}
    shop.call(lambda api: api.create(resources.SERVICES, intruder, "default"))

    monkeypatch.setattr(locations, "list_backups", lambda inventory, state: ([shop.file], []))
    gaps = shop.call(lambda api: lost_addons.find_gaps(api, ["shop"]))
    (loss,) = lost_addons.find_losses(shop.inventory(), shop.state, gaps)
    assert (loss.command, loss.has_data) == ("kubeforge restore --namespace shop", True)

    with pytest.raises(errors.ConfigError, match="lacks CustomResourceDefinition databases"):
        shop.restore()
    with monkeypatch.context() as patch, pytest.raises(InterruptedError):
        patch.setattr(writing.Writer, "_restore_status", _interrupt)
        shop.restore(cluster_objects=True)
    assert [entry.command for entry in journal.read(shop.state)] == ["the command"]
    assert "finish      Job migrate" in shop.restore(cluster_objects=True)
    assert not journal.read(shop.state)

    shop.wait_for_ready(1)
    database, job = shop.get(DATABASES, "db"), shop.get(resources.JOBS, "migrate")
    assert database["status"] == {"systemID": "7"}
    assert meta.is_controlled_by(shop.get(resources.SECRETS, "db"), database)
    (replica_set,) = shop.items(resources.REPLICA_SETS)
    assert meta.is_controlled_by(replica_set, shop.get(resources.DEPLOYMENTS, "web"))
    assert meta.is_condition_true(job, "Complete") and not job["spec"]["suspend"]
    assert [meta.labels_of(pod).get("app") for pod in shop.items()] == ["web"]
    assert shop.get(resources.SERVICES, "web")["spec"] == web
    restored_admin = shop.get(resources.SERVICES, "admin")["spec"]
    assert restored_admin["clusterIP"] == admin["clusterIP"] and restored_admin["ports"] != admin["ports"]
    assert shop.get(resources.PERSISTENT_VOLUME_CLAIMS, "data")["spec"]["volumeName"] == "disk"
    assert shop.get(resources.SERVICE_ACCOUNTS, "default")["imagePullSecrets"]
    token = eventually(
        lambda: (shop.get(resources.SECRETS, "token").get("data") or {}).get("token"), "a token"
    )
    assert token != old_token
    assert "create" not in shop.restore(cluster_objects=True).replace("recreates", "")
    shop.helm("upgrade", "app", shop.directory / "chart", "-n", "shop", "--set=color=red")
    assert shop.get(resources.CONFIG_MAPS, "settings")["data"] == {"color": "red"}


async def _interrupt(*_):
    raise InterruptedError
