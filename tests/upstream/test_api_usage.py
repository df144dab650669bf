"""What `plan` and `rollback` report about another Kubernetes version, on upstream's real API servers."""

import base64
import gzip
import json
import subprocess

import msgspec
import pytest
import yaml

from control_plane.lib.tls import certificates
from kubeforge import api_session
from kubeforge.config import software
from kubeforge.pki import kubeconfig
from kubeforge.rollout import api_clients_program, api_usage
from kubeforge.software import api_history
from tests.support import releases
from tests.support.waiting import eventually
from tests.upstream.loopback import loopback_cluster

_ADMISSION = "admissionregistration.k8s.io"
_GATES = "DynamicResourceAllocation=true,VolumeAttributesClass=true,MutatingAdmissionPolicy=true"


def start(binaries, directory):
    policy = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]}
    (directory / "policy.json").write_text(json.dumps(policy))
    flags = {
        "runtime-config": "api/all=true",
        "feature-gates": _GATES,
        "audit-policy-file": directory / "policy.json",
        "audit-log-path": directory / "audit.log",
    }
    return loopback_cluster(binaries, directory, flags)


@pytest.fixture(scope="module")
def older(tmp_path_factory):
    with start(releases.UPSTREAM_OLDER, tmp_path_factory.mktemp("older")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def newer(tmp_path_factory):
    with start(releases.UPSTREAM, tmp_path_factory.mktemp("newer")) as cluster:
        yield cluster


def minor(cluster):
    return software.parse_version(cluster.inventory.settings.upstream.version)[1]


def served_apis(cluster):
    return {
        api_history.Api(version["groupVersion"], resource["kind"]): resource["name"]
        for group in cluster.get("/apis")["groups"]
        for version in group["versions"]
        for resource in cluster.get(f"/apis/{version['groupVersion']}")["resources"]
        if "/" not in resource["name"]
    }


def test_table_agrees_with_what_two_versions_serve(older, newer):
    before, after = served_apis(older), served_apis(newer)
    assert before.keys() - after.keys() == api_history.removed_apis(minor(older), minor(newer)).keys()
    assert after.keys() - before.keys() <= api_history.added_apis(minor(older), minor(newer)).keys()
    assert {api: api.resource for api in before} == before


def create_policy(cluster, version, name):
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]}
    path = f"/apis/{_ADMISSION}/{version}/validatingadmissionpolicies"
    cluster.create(path, {"metadata": {"name": name}, "spec": spec}, fieldManager="deployer")


def find(cluster, finder, new):
    removed = api_history.removed_apis(minor(cluster), new)
    return api_session.run(cluster.state, lambda api: finder(api, removed))


def test_objects_that_were_written_in_a_removed_version_are_listed(older):
    create_policy(older, "v1beta1", "outdated")
    create_policy(older, "v1", "current")
    (finding,) = find(older, api_usage.find_objects, 34)
    assert finding == (
        f"Kubernetes 1.34 removes {_ADMISSION}/v1beta1 ValidatingAdmissionPolicy, in which these objects "
        f"were written: outdated (by deployer). Change their manifests to {_ADMISSION}/v1."
    )


def test_later_versions_remove_more(older):
    cidr = {"metadata": {"name": "extra"}, "spec": {"cidrs": ["10.97.0.0/24"]}}
    older.create("/apis/networking.k8s.io/v1beta1/servicecidrs", cidr, fieldManager="admin")
    attributes = {"metadata": {"name": "fast"}, "driverName": "example.org", "parameters": {"iops": "9"}}
    older.create("/apis/storage.k8s.io/v1beta1/volumeattributesclasses", attributes)
    text = "\n".join(find(older, api_usage.find_objects, 37))
    assert "v1beta1 ServiceCIDR, in which these objects were written: extra (by admin)" in text
    assert "v1beta1 ServiceCIDR, in which these objects are stored: extra, kubernetes." in text
    assert (
        "v1beta1 VolumeAttributesClass, and the cluster serves no other version of these objects: fast."
        in text
    )
    assert "ServiceCIDR" not in "".join(find(older, api_usage.find_objects, 36))


def test_deployed_helm_releases_with_a_removed_version_are_listed(older):
    for name, status, version in (
        ("old", "deployed", "v1beta1"),
        ("new", "deployed", "v1"),
        ("past", "superseded", "v1beta1"),
    ):
        manifest = yaml.safe_dump(
            {"apiVersion": f"{_ADMISSION}/{version}", "kind": "ValidatingAdmissionPolicy"}
        )
        record = base64.b64encode(gzip.compress(json.dumps({"manifest": f"---\n{manifest}"}).encode()))
        secret = {
            "metadata": {"name": name, "labels": {"owner": "helm", "name": name, "status": status}},
            "stringData": {"release": record.decode()},
        }
        older.create("/api/v1/namespaces/default/secrets", secret)
    (finding,) = find(older, api_usage.find_helm_releases, 34)
    assert "ValidatingAdmissionPolicy, which these Helm releases use: default/old." in finding


def test_recent_clients_come_from_the_audit_log_or_else_from_metrics(older, tmp_path):
    server, removed = older.server, api_history.removed_apis(minor(older), 34)
    with server.client("ana", "system:masters") as client:
        path = f"/apis/{_ADMISSION}/v1beta1/validatingadmissionpolicybindings"
        assert client.get(path, headers={"User-Agent": "old-tool/1.0 (linux)"}).status_code == 200
    pair = certificates.Pair(*(file.read_bytes() for file in server.pki.issue("admin", "system:masters")))
    ca = server.pki.ca_file.read_bytes()
    (tmp_path / "admin.conf").write_text(
        kubeconfig.render(cluster="c", server=server.url, ca=ca, user="u", pair=pair)
    )

    def describe(audit_log):
        arguments = {
            "host": server.host,
            "port": server.port,
            "kubeconfig": str(tmp_path / "admin.conf"),
            "audit_log": str(audit_log),
            "apis": list(api_usage.request_paths(removed)),
        }
        output = subprocess.check_output(
            ["/usr/bin/python3", "-I", api_clients_program.__file__, json.dumps(arguments)]
        )
        requests = msgspec.json.decode(output, type=api_usage.Requests)
        return "\n".join(api_usage.describe_clients({"cp1": requests}, removed))

    expected = "PolicyBinding, which these clients have requested: ana with old-tool/1.0 (last at"
    eventually(lambda: expected in describe(server.log.with_name("audit.log")), "the audit event")
    assert "PolicyBinding, which was requested on cp1 since the API server started" in describe(
        tmp_path / "no"
    )


def test_rollback_lists_the_fields_and_kinds_that_the_older_version_lacks(older, tmp_path):
    spec = {"hostnameOverride": "other", "containers": [{"name": "main", "image": "image"}]}
    template = {"metadata": {"name": "renamed"}, "template": {"spec": spec}}
    path = "/api/v1/namespaces/default/podtemplates"
    with loopback_cluster(releases.UPSTREAM, tmp_path, {"feature-gates": "HostnameOverride=true"}) as cluster:
        arguments = (cluster.inventory, cluster.state, minor(cluster), minor(older))
        assert api_usage.compatibility_findings(*arguments) == []
        cluster.create(path, template)
        cluster.create("/apis/resource.k8s.io/v1/deviceclasses", {"metadata": {"name": "gpu"}, "spec": {}})
        field, kind = api_usage.compatibility_findings(*arguments)
    assert "ignores template.spec.hostnameOverride of a PodTemplate" in field and "default/renamed" in field
    assert "does not serve resource.k8s.io/v1 DeviceClass" in kind and kind.endswith(": gpu.")
    assert "hostnameOverride" not in older.create(path, template)["template"]["spec"]
