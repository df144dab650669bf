"""The table of added and removed APIs, and finding their uses in objects, Helm releases and audit logs."""

import base64
import gzip
import json
import os
import time

import pytest

from control_plane import KUBERNETES_VERSION, __version__
from kubeforge.config import software
from kubeforge.rollout import api_clients_program, api_usage
from kubeforge.software import api_history, version_skew
from kubeforge.software.api_history import Api

CRON_JOB = Api("batch/v1beta1", "CronJob")


def test_tables_cover_the_kubernetes_version_of_this_release():
    minor = software.parse_version(KUBERNETES_VERSION)[1]
    assert api_history.history().newest == minor, "run: python -m scripts.api_history"
    assert version_skew.minor_version_of_release(f"{__version__}+1a2b3c") == minor, "see FIRST_RELEASES"


@pytest.mark.parametrize(
    ("api", "minor", "resource"),
    [
        (Api("networking.k8s.io/v1beta1", "Ingress"), 22, "ingresses"),
        (CRON_JOB, 25, "cronjobs"),
        (Api("flowcontrol.apiserver.k8s.io/v1beta3", "FlowSchema"), 32, "flowschemas"),
        (
            Api("admissionregistration.k8s.io/v1beta1", "ValidatingAdmissionPolicy"),
            34,
            "validatingadmissionpolicies",
        ),
        (Api("resource.k8s.io/v1alpha3", "DeviceClass"), 34, "deviceclasses"),
    ],
)
def test_api_is_removed_by_exactly_one_version(api, minor, resource):
    assert [new for new in range(16, 45) if api in api_history.removed_apis(new - 1, new)] == [minor]
    assert api.resource == resource


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        ('{"apiVersion": "batch/v1beta1"}', {("batch/v1beta1", "kubectl apply")}),
        ('{"apiVersion": "batch/v1"}', set()),
        ('{"apiVersion": []}', set()),
        ("[]", set()),
        ("not JSON", set()),
    ],
)
def test_written_versions_come_from_managed_fields_and_the_last_applied_manifest(annotation, expected):
    metadata = {
        "managedFields": [{"apiVersion": "batch/v1", "manager": "helm"}],
        "annotations": {"kubectl.kubernetes.io/last-applied-configuration": annotation},
    }
    assert api_history.written_versions({"metadata": metadata}) == {("batch/v1", "helm"), *expected}


def helm_record(**release):
    return base64.b64encode(gzip.compress(json.dumps(release).encode(), mtime=0))


@pytest.mark.parametrize(
    ("release", "is_found"),
    [
        ({"manifest": "---\n# empty\n--- \napiVersion: 'batch/v1beta1'\nkind: CronJob\n"}, True),
        ({"hooks": [{"manifest": "{apiVersion: batch/v1beta1, kind: CronJob}", "events": []}]}, True),
        ({"manifest": "kind: List\nitems: [{apiVersion: batch/v1beta1, kind: CronJob}]"}, True),
        ({"manifest": "apiVersion: batch/v1\nkind: CronJob # was batch/v1beta1"}, False),
    ],
)
def test_removed_apis_are_found_in_helm_manifests_and_hooks(release, is_found):
    assert bool(api_history.apis_in_helm_release(helm_record(**release), [CRON_JOB])) == is_found


@pytest.mark.parametrize("record", [b"", b"H4sIAAAA", b"W10=", helm_record(manifest="[batch/v1beta1")])
def test_damaged_helm_release_is_an_error(record):
    with pytest.raises(ValueError, match=r"Helm|Expecting"):
        api_history.apis_in_helm_release(record, [CRON_JOB])


def test_fields_of_a_newer_version_are_found_at_any_depth():
    container = {"name": "main", "env": [{"name": "A", "valueFrom": {"fileKeyRef": {"key": "a"}}}]}
    spec = {"template": {"spec": {"hostnameOverride": "other", "containers": [container]}}}
    deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}
    assert api_history.newer_fields(deployment, 33) == {
        "spec.template.spec.hostnameOverride",
        "spec.template.spec.containers.env.valueFrom.fileKeyRef",
    }
    assert api_history.newer_fields(deployment, 34) == set()
    assert not api_history.has_newer_fields(Api("v1", "Secret"), 33)


def audit_line(user, days_ago=0, version="v1beta1", agent="tool/1.0 (linux)"):
    event = {
        "requestURI": f"/apis/batch/{version}/cronjobs",
        "objectRef": {"apiGroup": "batch", "apiVersion": version, "resource": "cronjobs"},
        "user": {"username": user},
        "userAgent": agent,
        "requestReceivedTimestamp": time.strftime(
            "%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - days_ago * 86400)
        ),
    }
    return f"{json.dumps(event)}\n".encode()


def test_recent_clients_are_read_from_the_audit_log_and_its_rotated_files(tmp_path):
    current = audit_line("ana") + audit_line("new", version="v1") + audit_line("self", agent="kubeforge")
    (tmp_path / "audit.log").write_bytes(current + audit_line("partial")[:-9])
    rotated = audit_line("long-ago", 9) + audit_line("bo\x1b", 2)
    (tmp_path / "audit-2026-02-01.log.gz").write_bytes(gzip.compress(rotated))
    (tmp_path / "audit-2026-01-01.log").write_bytes(audit_line("unread"))
    os.utime(tmp_path / "audit-2026-01-01.log", (0, 0))
    clients = api_clients_program.audited_clients(
        str(tmp_path / "audit.log"), api_usage.request_paths([CRON_JOB])
    )
    assert [client[1:3] for client in clients] == [("ana", "tool/1.0"), ("bo\x1b", "tool/1.0")]
    requests = {
        "cp1": api_usage.Requests(clients=tuple(clients)),
        "cp2": api_usage.Requests(error="timed out"),
    }
    found, unchecked = api_usage.describe_clients(requests, {CRON_JOB: 25})
    assert "1.25 removes batch/v1beta1 CronJob" in found and "bo? with tool/1.0" in found
    assert "cp2 could not be checked: timed out" in unchecked
