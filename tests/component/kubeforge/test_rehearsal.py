"""Rehearsals of real etcd snapshots, which are taken over SSH on loopback."""

import base64
import contextlib
import json
import select
import socket
import tempfile
from pathlib import Path
from unittest import mock

import msgspec
import pytest
import typer
import yaml

from control_plane.apiserver.registry import manifests
from control_plane.apiserver.storage import sqlite_table
from control_plane.lib.datastore_files import snapshot
from kubeforge import errors
from kubeforge.adoption import machines
from kubeforge.change.plan import Plan
from kubeforge.cli import adopt, plan
from kubeforge.inventory import model
from kubeforge.rehearsal import configuration, report, runner, streaming
from kubeforge.state import local as states
from tests.parity import implementations
from tests.support import rehearsals
from tests.support.rehearsals import findings_by_object

_LONG_AGO = "2020-01-01T00:00:00Z"
_CONTAINERS = [{"name": "app", "image": "example.com/app:1"}]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with rehearsals.empty_cluster(tmp_path_factory.mktemp("rehearsal")) as empty:
        rehearsals.populate_workloads(empty, implementations.our_implementation())
        yield empty


@pytest.fixture(scope="module")
def listener():
    """Stands for every server that the planted objects name."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def store_object(cluster, key, kind, api_version="v1", metadata=None, **fields):
    """Stores an object as it is. Its UID is its name."""
    *parents, name = key.split("/")
    namespace = {"namespace": "default"} if parents[-1] == "default" else {}
    identity = {"name": name, "uid": name, "creationTimestamp": _LONG_AGO, **namespace}
    obj = {"kind": kind, "apiVersion": api_version, "metadata": identity | (metadata or {}), **fields}
    cluster.put(key, json.dumps(obj).encode() + b"\n")


def store_pod(cluster, name, node="n1", phase="Running", metadata=None, **spec):
    spec = {"nodeName": node, "containers": _CONTAINERS, **spec}
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "default"},
        "spec": spec,
    }
    spec = manifests.check(pod)["spec"]  # With its defaults.
    store_object(
        cluster, f"pods/default/{name}", "Pod", metadata=metadata, spec=spec, status={"phase": phase}
    )


def store_dependent(cluster, name, api_version, kind, owner):
    reference = {"apiVersion": api_version, "kind": kind, "name": owner, "uid": owner}
    store_object(
        cluster, f"configmaps/default/{name}", "ConfigMap", metadata={"ownerReferences": [reference]}
    )


def edit_stored_objects(cluster, prefix, change):
    for key, value in cluster.get(prefix).items():
        obj = json.loads(value)
        change(obj)
        cluster.put(key, json.dumps(obj).encode())


def store_external_server_references(cluster, port):
    """Plants what works in a real cluster, but could raise a false alarm in an isolated copy."""
    client_config = {"url": f"https://127.0.0.1:{port}/"}
    webhook = {
        "name": "all.example.com",
        "clientConfig": client_config,
        "rules": [{key: ["*"] for key in ("apiGroups", "apiVersions", "operations", "resources")}],
        "failurePolicy": "Fail",
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    for kind in ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"):
        store_object(
            cluster, f"{kind.lower()}s/all", kind, "admissionregistration.k8s.io/v1", webhooks=[webhook]
        )

    def convert_by_webhook(crd):
        old_schema = {"openAPIV3Schema": {"type": "object", "properties": {"old": {"type": "integer"}}}}
        crd["spec"]["versions"].append({"name": "v0", "served": True, "storage": False, "schema": old_schema})
        settings = {"clientConfig": client_config, "conversionReviewVersions": ["v1"]}
        crd["spec"]["conversion"] = {"strategy": "Webhook", "webhook": settings}

    edit_stored_objects(cluster, "apiextensions.k8s.io/customresourcedefinitions/", convert_by_webhook)
    store_object(cluster, "example.com/things/default/old", "Thing", "example.com/v0", old=1)
    store_dependent(cluster, "of-thing", "example.com/v0", "Thing", "old")
    external = {"type": "ExternalName", "externalName": "localhost"}
    store_object(cluster, "services/specs/default/extension", "Service", spec=external)
    api_service = {
        "group": "extension.example.com",
        "version": "v1",
        "groupPriorityMinimum": 100,
        "versionPriority": 100,
        "insecureSkipTLSVerify": True,
        "service": {"namespace": "default", "name": "extension", "port": port},
    }
    key = "apiregistration.k8s.io/apiservices/v1.extension.example.com"
    store_object(cluster, key, "APIService", "apiregistration.k8s.io/v1", spec=api_service)
    store_dependent(cluster, "of-extension", "extension.example.com/v1", "Widget", "widget")
    cluster.put("secrets/default/in-kms", b"k8s:enc:kms:v2:vault:opaque")
    store_dependent(cluster, "of-kms-secret", "v1", "Secret", "in-kms")
    job = {"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": _CONTAINERS}}}}
    cron_job = {"schedule": "* * * * *", "concurrencyPolicy": "Replace", "jobTemplate": job}
    store_object(cluster, "cronjobs/default/due", "CronJob", "batch/v1", spec=cron_job)
    cluster.put("podsecuritypolicy/removed", b"k8s\0")
    store_object(cluster, "ingress/default/old", "Ingress", "networking.k8s.io/v1beta1")


@pytest.fixture(scope="module")
def healthy(cluster, listener, tmp_path_factory):
    """The report for the healthy cluster, and the contents of all temporary files during the rehearsal."""
    store_external_server_references(cluster, listener.getsockname()[1])
    directory, files = tmp_path_factory.mktemp("temporary"), set()

    def read_files(*_):
        files.update(path.read_bytes() for path in directory.rglob("*") if path.is_file())

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tempfile, "tempdir", str(directory))
        patch.setenv("TMPDIR", str(directory))
        patch.chdir(directory)
        stored = cluster.get("")
        result = cluster.run_rehearsal(progress=read_files)
    assert cluster.get("") == stored
    assert not list(directory.iterdir())
    return result, files


@pytest.fixture(scope="module")
def report_with_problems(cluster, healthy):
    """The report after one problem of each kind has been planted."""
    cluster.put("configmaps/default/garbled", b"k8s\0" + rehearsals.PASSWORD.encode())
    cluster.put("secrets/default/lost-key", b"k8s:enc:aescbc:v1:lost:0123456789abcdef")
    store_dependent(cluster, "of-unreadable", "v1", "Secret", "lost-key")
    # An update adds the missing defaults, and the error about that change quotes the pod's spec.
    container = _CONTAINERS[0] | {"env": [{"name": "PASSWORD", "value": rehearsals.PASSWORD}]}
    store_object(cluster, "pods/default/invalid", "Pod", spec={"nodeName": "n1", "containers": [container]})
    store_object(cluster, "configmaps/default/newer", "ConfigMap", fieldOfANewerRelease="x")
    full = {"allocatable": {"cpu": "1", "pods": "1"}, "conditions": [{"type": "Ready", "status": "True"}]}
    store_object(cluster, "minions/full", "Node", metadata={"labels": {"full": "yes"}}, spec={}, status=full)
    store_pod(cluster, "unimportant", node="full", priority=0)
    urgent = {"priority": 9, "nodeSelector": {"full": "yes"}, "schedulerName": "default-scheduler"}
    store_pod(cluster, "urgent", node="", phase="Pending", **urgent)
    store_dependent(cluster, "orphan", "v1", "ConfigMap", "deleted")
    store_pod(cluster, "relabeled", nodeSelector={"disk": "ssd"})
    store_pod(cluster, "tuned", securityContext={"sysctls": [{"name": "net.core.somaxconn", "value": "9"}]})
    large = [_CONTAINERS[0] | {"resources": {"requests": {"cpu": "5"}}}]
    store_pod(cluster, "large", containers=large)
    store_pod(cluster, "stray", node="deleted")
    store_pod(cluster, "finished", node="deleted", phase="Succeeded")
    store_pod(cluster, "static", metadata={"annotations": {"kubernetes.io/config.mirror": "hash"}})
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    store_object(
        cluster, "minions/n3", "Node", spec={"taints": [{"key": "a", "effect": "NoExecute"}]}, status=ready
    )
    store_pod(cluster, "untolerating", node="n3", phase="Pending")
    for prefix in ("deployments/", "statefulsets/", "daemonsets/"):
        edit_stored_objects(
            cluster, prefix, lambda obj: obj["spec"]["template"]["spec"].update(hostname="differs")
        )
    # A DaemonSet's pods also count as current if they have its template generation.
    generation = {"deprecated.daemonset.template.generation": "9"}
    edit_stored_objects(cluster, "daemonsets/", lambda obj: obj["metadata"]["annotations"].update(generation))
    edit_stored_objects(cluster, "poddisruptionbudgets/", lambda obj: obj["status"].update(expectedPods=9))
    return cluster.run_rehearsal()


def test_healthy_cluster_rehearsal_reports_no_failures(healthy):
    result, _ = healthy
    text = "\n".join(report.format_report(result))
    assert not result.has_destructive_findings, text
    assert result.pods == rehearsals.PODS
    changed = findings_by_object(result, "change")
    assert not [name for name in changed if name.startswith(("Pod", "Job", "Node", "ConfigMap"))], text
    assert "would fail" not in text
    assert len(text.splitlines()) <= 16, text


def test_rehearsal_report_lists_skipped_objects(healthy):
    omitted = findings_by_object(healthy[0], "not-rehearsed")
    assert omitted.keys() == {
        "APIService v1.extension.example.com",
        "CustomResourceDefinition things.example.com",
        "HorizontalPodAutoscaler default/web",
        "MutatingWebhookConfiguration all",
        "ValidatingWebhookConfiguration all",
        "Thing default/old",
        "ingress/default/old",
        "podsecuritypolicy/removed",
        "secrets/default/in-kms",
    }


def test_rehearsal_contacts_no_webhook_or_aggregated_api(healthy, report_with_problems, listener):
    assert select.select([listener], [], [], 0)[0] == []


def test_rehearsal_leaks_no_secret_or_key_to_files_or_report(cluster, healthy, report_with_problems):
    _, files = healthy
    assert files, "the copy's own certificates were not found"
    password = rehearsals.PASSWORD.encode()
    private = (password, base64.b64encode(password), cluster.encryption_key.secret.encode(), b"/registry/")
    for content in (*files, msgspec.json.encode(report_with_problems)):
        assert not [text for text in private if text in content]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("configmaps/default/garbled", "cannot be read"),
        ("secrets/default/lost-key", "cannot be decrypted"),
        ("Pod default/invalid", "cannot be updated (Invalid: spec)"),
        ("ConfigMap default/newer", "would lose fieldOfANewerRelease"),
        ("ConfigMap default/orphan", "deleted by garbage-collector-controller"),
        ("Pod default/relabeled", "stopped by the kubelet (NodeAffinity)"),
        ("Pod default/tuned", "stopped by the kubelet (SysctlForbidden)"),
        ("Pod default/large", "stopped by the kubelet (OutOfcpu)"),
        ("Pod default/stray", "deleted by pod-garbage-collector-controller"),
        ("Pod default/untolerating", "evicted by taint-eviction-controller"),
        ("Pod default/unimportant", "evicted by kube-scheduler"),
        ("Deployment default/web", "would replace all its pods"),
        ("StatefulSet default/db", "would replace all its pods"),
        ("DaemonSet default/agent", "would replace all its pods"),
    ],
)
def test_rehearsal_detects_destructive_changes(report_with_problems, name, text):
    assert text in findings_by_object(report_with_problems, "destructive").get(name, ""), "\n".join(
        report.format_report(report_with_problems)
    )


def test_harmless_changes_are_reported_but_not_destructive(report_with_problems):
    changed = findings_by_object(report_with_problems, "change")
    assert "disruption-controller (status.expectedPods" in changed["PodDisruptionBudget default/web"]
    assert "cleaned up" in changed["Pod default/finished"]
    assert "restart once" in changed["Pod default/static"]
    assert "ConfigMap default/of-unreadable" not in changed | findings_by_object(
        report_with_problems, "destructive"
    )


def test_rehearsal_skips_unusable_etcd_member_or_machine(cluster):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        dead_endpoint = f"https://127.0.0.1:{closed.getsockname()[1]}"
        broken = cluster.source._replace(endpoints=(dead_endpoint,))
        with pytest.raises(errors.MachineError) as raised:
            cluster.run_rehearsal(broken, snapshot.Source(sqlite=str(cluster.directory / "missing.db")))
        source = broken._replace(endpoints=(dead_endpoint, *cluster.etcd.endpoints))
        data = b"".join(
            streaming.stream_snapshot(cluster.inventory.machines[0], source, cluster.directory / "hosts")
        )
    connection_error, missing = raised.value.problems
    assert (
        connection_error.startswith(f"cp1: cannot take a snapshot: etcd at {dead_endpoint}:")
        and "refused" in connection_error
    )
    assert "missing.db does not exist" in missing
    header, _, body = data.partition(b"\n")
    assert len(body) == json.loads(header)["size"] + 32


def test_plan_rehearses_a_sqlite_cluster_and_exits_with_12(
    cluster, report_with_problems, tmp_path, monkeypatch, capsys
):
    with contextlib.closing(sqlite_table.Table(tmp_path / "state.db")) as table:
        for key, value in cluster.get("").items():
            table.create(f"/registry/{key}", value, 0.0)
        table.commit()
    inventory = tmp_path / "inventory.yml"
    inventory.write_text(
        cluster.inventory.path.read_text().replace("name: r", "datastore: sqlite\n      name: r")
    )
    state = states.ClusterState.for_inventory(inventory, "rehearsed")
    states.write_atomic(state.pki_dir / "ca.crt", cluster.root_ca)
    states.write_atomic(state.encryption_config_file, cluster.encryption_config)
    states.write_atomic(state.super_admin_kubeconfig, "")
    monkeypatch.setitem(configuration.datastore.DATA_DIRECTORIES, "sqlite", (str(tmp_path / "state.db"), ""))
    # These two would read the real state of this computer.
    monkeypatch.setattr(plan.common, "refresh_state", lambda *_: ())
    monkeypatch.setattr(
        plan.planning,
        "run",
        lambda inventory, *_, **__: plan.planning.Preview(Plan(inventory=inventory, changes=())),
    )
    with pytest.raises(typer.Exit) as raised:
        plan.plan(model.Sources(paths=(str(inventory),)), form=plan.Format.JSON, rehearse=True)
    assert raised.value.exit_code == 12
    findings = json.loads(capsys.readouterr().out)["rehearsal"]["findings"]
    undecryptable = next(finding for finding in findings if "decrypted" in finding["text"])
    assert undecryptable["objects"] == ["secrets/default/lost-key"]


@pytest.fixture
def adoption(cluster, tmp_path, monkeypatch):
    """Runs the start of `adopt` for a machine with an API server's static pod, and says if it began."""
    flags = {
        "etcd-servers": cluster.etcd.endpoints[0],
        "etcd-cafile": "/in-pod/ca.crt",
        "etcd-certfile": "/in-pod/etcd.crt",
        "etcd-keyfile": "/in-pod/etcd.key",
        "client-ca-file": "/in-pod/api/pki/ca.crt",
        "encryption-provider-config": "/in-pod/encryption.yaml",
    }
    container = {
        "image": "kube-apiserver:v1.34.3",
        "command": ["kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())],
        "volumeMounts": [{"name": "files", "mountPath": "/in-pod"}],
    }
    volume = {"name": "files", "hostPath": {"path": str(cluster.directory)}}
    (tmp_path / "manifests").mkdir()
    pod = {"spec": {"containers": [container], "volumes": [volume]}}
    (tmp_path / "manifests/kube-apiserver.yaml").write_text(yaml.safe_dump(pod))
    monkeypatch.setattr(machines, "MANIFESTS", str(tmp_path / "manifests"))
    monkeypatch.setattr(machines, "ADMIN_KUBECONFIG", str(tmp_path / "admin.conf"))
    # The inspection needs a whole kubeadm cluster.
    assessment = mock.Mock(blockers=[], notes=[], risks=[], keeps_upstream=False)
    monkeypatch.setattr(adopt, "_inspect_cluster", lambda *_, **__: assessment)
    started = []
    monkeypatch.setattr(adopt.steps, "begin_adoption", lambda *_: started.append(True))

    def begin(*, rehearse=True, accept_destructive=False):
        state = states.ClusterState(Path(tmp_path, "state"))
        states.make_dir(state.root)
        adopt._begin_adoption(
            cluster.inventory, state, yes=True, rehearse=rehearse, accept_destructive=accept_destructive
        )
        return bool(started)

    return begin


def test_yes_flag_does_not_confirm_destructive_changes(adoption, report_with_problems, capsys):
    with pytest.raises(errors.UnconfirmedChange) as raised:
        adoption()
    assert "--accept-destructive" in raised.value.hint
    assert "Pod default/relabeled" in capsys.readouterr().out
    assert adoption(accept_destructive=True)


def test_failed_rehearsal_suggests_skip_rehearsal_flag(cluster, adoption, monkeypatch, capsys):
    monkeypatch.setitem(runner.PACKAGES, "not_installed", "not-installed")
    with pytest.raises(errors.DevError, match="not installed: not-installed") as raised:
        adoption()
    assert "pip install not-installed" in raised.value.hint and "--skip-rehearsal" in raised.value.hint
    adopt._show_adoption_plan(cluster.inventory, None, force=False, rehearse=True)
    assert "--skip-rehearsal" in capsys.readouterr().out
    assert adoption(rehearse=False)
