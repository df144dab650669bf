"""Removing or changing an add-on keeps its volumes, and users' objects in its CRDs and namespaces."""

from collections.abc import Iterator

import pytest

from kubeforge import vault_values
from kubeforge.dev import launch
from tests.component.kubeforge.addon_site import InventoryDirectory, program_directory

_CRD = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: databases.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {kind: Database, plural: databases, singular: database}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""
_DATABASE = {"apiVersion": "example.org/v1", "kind": "Database", "metadata": {"name": "orders"}}
_SETTINGS = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "{{ .Release.Name }}"}}


def _claim(name, **metadata):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    metadata = {"name": name, **metadata}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}


@pytest.fixture(scope="module")
def cluster() -> Iterator[launch.RunningCluster]:
    with launch.start(launch.Options(nodes=1)) as running:
        yield running


@pytest.fixture
def site(request, tmp_path, monkeypatch, cluster):
    programs = program_directory(tmp_path, monkeypatch)
    programs("kubectl", "kubectl")
    programs("helm", getattr(request, "param", "helm-4.3"))
    return InventoryDirectory(tmp_path, cluster.kubeconfig)


def _chart(site, name, namespace, *objects):
    site.write("chart/Chart.yaml", {"apiVersion": "v2", "name": "shop", "version": "1.0.0"})
    site.write("chart/templates/all.yaml", *objects)
    return {"name": name, "namespace": namespace, "wait": False, "chart": {"name": "./chart"}}


def _names(site, kind, namespace):
    items = site.get(kind, "-n", namespace)["items"]
    return {item["metadata"]["name"] for item in items if "deletionTimestamp" not in item["metadata"]}


@pytest.mark.parametrize("site", ["helm-3.12", "helm-4.3"], indirect=True)
def test_renamed_chart_keeps_its_claim_and_gets_it_back_under_the_old_name(site, request):
    namespace = f"renamed-{request.node.callspec.id.replace('.', '-')}"
    in_list = {"apiVersion": "v1", "kind": "List", "items": [_claim("{{ .Release.Name }}-logs")]}
    old = _chart(site, "old", namespace, _SETTINGS, _claim("{{ .Release.Name }}-data"), in_list)
    site.up(old)
    uid = site.get("pvc", "old-data", "-n", namespace)["metadata"]["uid"]
    new = old | {"name": "new"}
    assert f"old: leave alone PersistentVolumeClaim {namespace}/old-data" in site.plan(new)
    notes = site.up(new)[1]
    assert any(f"kubectl delete PersistentVolumeClaim old-data -n {namespace}" in note for note in notes)
    assert _names(site, "pvc", namespace) == {"old-data", "old-logs", "new-data", "new-logs"}
    assert _names(site, "configmaps", namespace) == {"new", "kube-root-ca.crt"}
    site.up(old)
    assert site.get("pvc", "old-data", "-n", namespace)["metadata"]["uid"] == uid
    assert f"old: leave alone Namespace {namespace}" in site.plan()
    site.up()
    assert len(_names(site, "pvc", namespace)) == 4


def test_upgrade_keeps_a_claim_that_the_chart_no_longer_has(site):
    site.up(_chart(site, "shop", "upgraded", _SETTINGS, _claim("data")))
    reduced = _chart(site, "shop", "upgraded", _SETTINGS)
    assert "shop: leave alone PersistentVolumeClaim upgraded/data" in site.plan(reduced)
    assert "PersistentVolumeClaim upgraded/data is kept" in site.up(reduced)[1][0]
    assert _names(site, "pvc", "upgraded") == {"data"}
    site.up()


@pytest.mark.parametrize("is_used", [True, False])
def test_crd_in_the_templates_of_a_chart_stays_only_if_users_have_objects_of_it(site, is_used):
    site.up(_chart(site, "operator", "default", _CRD))
    if is_used:
        site.run("kubectl", "wait", "--for=condition=Established", "crd/databases.example.org")
        site.run("kubectl", "create", "-f", str(site.folder / site.write("mine.yaml", _DATABASE)))
    notes = site.up()[1]
    if is_used:
        assert "Database default/orders" in notes[0]
        site.run("kubectl", "delete", "database/orders", "crd/databases.example.org")
    assert "databases.example.org" not in _names(site, "crds", "default")


def test_manifests_keep_claims_and_the_objects_that_own_one(site):
    manifest = site.write("all.yaml", _CRD, _DATABASE, _claim("data"))
    site.up({"name": "db", "namespace": "db", "wait": False, "manifests": [manifest]})
    owner = site.get("database", "orders", "-n", "db")
    reference = {key: owner[key] for key in ("apiVersion", "kind")} | {
        key: owner["metadata"][key] for key in ("name", "uid")
    }
    owned = site.write("owned.yaml", _claim("orders-1", namespace="db", ownerReferences=[reference]))
    site.run("kubectl", "create", "-f", str(site.folder / owned))
    changes, notes = site.up()
    assert (changes, len(notes)) == ([], 4)
    assert any("Database db/orders is kept: it owns the PVC orders-1" in note for note in notes)
    site.run("kubectl", "delete", "crd/databases.example.org")


def test_plan_hides_vault_values_in_whatever_form_a_chart_gives_them(site):
    template = """
apiVersion: v1
kind: ConfigMap
metadata: {name: vaulted}
data:
  quoted: {{ .Values.password | quote }}
  encoded: {{ printf "user:%s" .Values.password | b64enc }}
  json: {{ dict "password" .Values.password | toJson | quote }}
  file: |{{ printf "level: %s\\nsecret: %s" .Values.level .Values.password | nindent 4 }}
"""
    addon = _chart(site, "vaulted", "default", template)
    addon["chart"]["values"] = {"password": "Previous1", "level": "info"}
    site.up(addon)
    addon["chart"]["values"] = {"password": 'Xq7 "<é>" it\'s Wv5', "level": "debug"}
    vault_values.add([addon["chart"]["values"]["password"]])
    diff = site.plan(addon)["vaulted: update ConfigMap default/vaulted"]
    changed = {" ".join(line.split()) for line in diff.splitlines() if line[0] in "+-"}
    assert {line for line in changed if "(hidden" not in line} == {"- level: info", "+ level: debug"}
    assert not any(part in diff for part in ("Previous1", "dXNlcj", "Xq7", "Wv5")), diff
    site.up()
