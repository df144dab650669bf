"""Manifests of all kinds, checked against the real server."""

import json
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

import pytest
import yaml

from kubeforge import errors
from kubeforge.cli import main
from kubeforge.dev.check import reports, run
from kubeforge.dev.check.model import Finding, Format, Report

_ROOT = Path(__file__).parents[3]
_WORKLOADS = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      priorityClassName: high
      containers:
      - name: web
        image: example.com/web:1
        imagePolicy: Always # unknown-field
---
apiVersion: batch/v1
kind: Job
metadata: {generateName: once-, namespace: elsewhere}
spec:
  parallelism: many # type
  template: {spec: {restartPolicy: Never, containers: [{name: a, image: b}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: a, namespace: elsewhere}
spec: {priorityClassName: high, serviceAccountName: robot, containers: [{name: a, image: b}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: elsewhere}
spec:
  ports:
  - port: 80
    name: http
  - port: 81
    name: http # invalid
---
apiVersion: policy/v1beta1 # unknown-kind
kind: PodDisruptionBudget
metadata: {name: a}
---
apiVersion: cert-manager.io/v1
kind: Certificate # unknown-kind
metadata: {name: a}
---
apiVersion: v1
kind: Namespace
metadata: {name: kube-system}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: a
  namespace: Team_A # invalid
"""
_OTHERS = """
apiVersion: example.com/v1
kind: Shelf
metadata: {name: good}
spec: {books: 3}
---
apiVersion: example.com/v1
kind: Shelf
metadata: {name: bad}
spec:
  books: 30 # invalid
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high}
value: 10
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: robot, namespace: elsewhere}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: shelves.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: shelves, kind: Shelf}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              books:
                type: integer
                x-kubernetes-validations:
                - {rule: self < 10, message: too many books}
"""
_RESTRICTED = """
apiVersion: v1
kind: Namespace
metadata:
  name: strict
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: apps/v1 # pod-security
kind: Deployment
metadata: {name: web, namespace: strict}
spec:
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: a, image: b}]}}
"""
_POLICY = """
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: limited}
spec:
  paramKind: {apiVersion: v1, kind: ConfigMap}
  matchConstraints:
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], operations: [CREATE], resources: [deployments]}
  validations:
  - {expression: "object.spec.replicas <= int(params.data.replicas)"}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: limited}
spec:
  policyName: limited
  validationActions: [Deny]
  paramRef: {name: limits, namespace: policies, parameterNotFoundAction: Deny}
  matchResources: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: limited}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: limits, namespace: policies}
data: {replicas: "5"}
---
apiVersion: apps/v1 # invalid
kind: Deployment
metadata: {name: many, namespace: limited}
spec:
  replicas: 9
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: a, image: b}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: few, namespace: limited}
spec:
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: a, image: b}]}}
"""
_MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("manifests")
    files = {
        "a/workloads.yaml": _WORKLOADS,
        "b/others.yml": _OTHERS,
        "restricted.yaml": _RESTRICTED,
        "policy.yaml": _POLICY,
        "compose.yaml": "services: {}\n",
        "overlay/kustomization.yaml": "resources: [map.yaml]\nnamePrefix: Upper\n",
        "overlay/map.yaml": _MAP,
        "chart/Chart.yaml": "apiVersion: v2\nname: app\nversion: 1.0.0\nkubeVersion: '>=1.36.0'\n",
        "chart/templates/map.yaml": _MAP + "data: {a: {{ .Values.count }}}\n",
        "chart/values.yaml": "count: 1\n",
    }
    for name, content in files.items():
        path = directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content)
    return directory


@pytest.fixture(scope="module")
def report(folder: Path) -> Iterator[Report]:
    """With kubectl and without helm on the PATH."""
    programs = folder.with_name("programs")
    programs.mkdir()
    (programs / "kubectl").symlink_to(_ROOT / ".cache/bin/kubectl")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(programs))
        yield run.check([folder])


def _findings_in_file(report: Report, name: str) -> list[Finding]:
    return [finding for finding in report.findings if finding.path.endswith(name)]


@pytest.mark.parametrize("name", ["a/workloads.yaml", "b/others.yml", "restricted.yaml", "policy.yaml"])
def test_manifest_check_findings_have_correct_line_and_rule(folder: Path, report: Report, name: str) -> None:
    """Comments in the manifests name the expected findings."""
    lines = enumerate((folder / name).read_text().splitlines(), 1)
    expected = [(number, line.partition(" # ")[2]) for number, line in lines if " # " in line]
    assert [(finding.line, finding.rule) for finding in _findings_in_file(report, name)] == expected


def test_manifest_check_messages_are_actionable(report: Report) -> None:
    messages = {finding.object: finding.message for finding in report.findings}
    assert messages["Job elsewhere/once-"] == "spec.parallelism: string where int32 is expected"
    assert messages["PodDisruptionBudget a"].endswith('"policy/v1beta1": it is served in policy/v1')
    assert messages["Certificate a"].endswith("add its CustomResourceDefinition to the checked files")
    assert "too many books" in messages["Shelf bad"]


def test_kustomize_directories_are_rendered(report: Report) -> None:
    (finding,) = _findings_in_file(report, "overlay/kustomization.yaml")
    assert (finding.object, finding.field) == ("ConfigMap Uppera", "metadata.name")


def test_chart_without_helm_on_path_is_reported(report: Report) -> None:
    (finding,) = _findings_in_file(report, "chart/Chart.yaml")
    assert finding.message == "cannot be rendered: helm is not on the PATH"


def test_check_command_renders_charts_and_exits_with_findings_code(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    helm = _ROOT / ".cache/bin/helm-4.3"
    if not helm.exists():
        pytest.skip(f"{helm.name} is not there: scripts/fetch_clients.py")
    (tmp_path / "helm").symlink_to(helm)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert main.run(["dev", "--output", "json", "--check", str(folder / "chart")]) == run.FINDINGS_EXIT_CODE
    (finding,) = json.loads(capsys.readouterr().out)["findings"]
    assert finding["path"] == str(folder / "chart/templates/map.yaml")
    assert finding["message"] == "data: number where string is expected"


def test_every_output_format_includes_all_findings(report: Report) -> None:
    count = len(report.findings)
    assert len(reports.write(report, Format.TEXT).splitlines()) == count + 1
    assert len(json.loads(reports.write(report, Format.JSON))["findings"]) == count
    assert len(json.loads(reports.write(report, Format.SARIF))["runs"][0]["results"]) == count
    suites = ElementTree.fromstring(reports.write(report, Format.JUNIT))
    failed = {(finding.path, finding.object) for finding in report.findings if finding.severity == "error"}
    assert suites.get("failures") == str(len(failed))


def test_paths_without_manifests_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(errors.DevError, match="no manifests found in"):
        run.check([tmp_path])
    with pytest.raises(errors.DevError, match="does not exist"):
        run.check([tmp_path / "none.yaml"])


def test_check_avoids_name_clashes_and_suggests_kinds_of_same_api_group(tmp_path: Path) -> None:
    (tmp_path / "all.yaml").write_text("""
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: standard}, provisioner: example.org}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.metrics.k8s.io}
spec:
  group: metrics.k8s.io
  version: v1beta1
  groupPriorityMinimum: 100
  versionPriority: 100
  insecureSkipTLSVerify: true
  service: {namespace: monitoring, name: metrics}
---
{apiVersion: apps/v1, kind: DEPLOYMENT, metadata: {name: a}}
---
{apiVersion: policy.example.org/v3, kind: NetworkPolicy, metadata: {name: a}}
---
{apiVersion: extensions/v1beta1, kind: Ingress, metadata: {name: a}}
---
{apiVersion: policy/v1beta1, kind: PodSecurityPolicy, metadata: {name: a}}
""")
    assert [finding.message.partition(": ")[2] for finding in run.check([tmp_path]).findings] == [
        "did you mean Deployment?",
        "add its CustomResourceDefinition to the checked files",
        "it is served in networking.k8s.io/v1",
        "this version of Kubernetes does not serve it",
    ]


def write_ingress(directory: Path, annotations: dict[str, str], **spec: object) -> None:
    prefixed = {f"nginx.ingress.kubernetes.io/{key}": value for key, value in annotations.items()}
    manifest = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": "web", "annotations": prefixed},
        "spec": {"defaultBackend": {"service": {"name": "a", "port": {"number": 80}}}, **spec},
    }
    (directory / "ingress.json").write_text(json.dumps(manifest))


def test_ingress_that_needs_a_gateway_setting_gets_a_warning(tmp_path: Path) -> None:
    annotations = {"configuration-snippet": 'more_set_headers "X-Frame-Options: DENY";', "mirror-host": "a"}
    write_ingress(tmp_path, annotations, ingressClassName="internal", tls=[{"hosts": ["a.example"]}])
    messages = " ".join(finding.message for finding in run.check([tmp_path]).findings)
    assert all(word in messages for word in ("gateway.classes", "gateway.default_certificate", "mirror-host"))
    assert "snippet" not in messages


def test_ingress_annotations_that_the_gateway_would_not_honor_are_warnings(tmp_path: Path) -> None:
    annotations = {"rewrite-target": "/", "server-snippet": "root /;", "proxy-read-timeout": "60s"}
    write_ingress(tmp_path, annotations, ingressClassName="nginx")
    result = run.check([tmp_path])
    snippet, timeout = (finding.message for finding in result.findings)
    assert not result.error_count and "403" in snippet and "server-snippet" in snippet
    assert "without a unit" in timeout and "rewrite-target" not in timeout


def test_manifest_with_cr_line_ends_is_checked(tmp_path: Path) -> None:
    document = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\n"
    text = f"# A comment.\n{document % 'good'}---\n{document % 'BAD'}"
    (tmp_path / "maps.yaml").write_bytes(text.replace("\n", "\r").encode())
    assert [finding.line for finding in run.check([tmp_path]).findings] == [8]


def test_service_annotations_and_classes_of_other_load_balancers_are_warnings(tmp_path: Path) -> None:
    (tmp_path / "service.yaml").write_text(
        "apiVersion: v1\nkind: Service\nmetadata:\n  name: dns\n"
        "  annotations: {metallb.io/allow-shared-ip: dns, kube-vip.io/egress: 'true'}\n"
        "spec:\n  type: LoadBalancer\n  loadBalancerClass: purelb.io/purelb\n  ports: [{port: 53}]\n"
    )
    result = run.check([tmp_path])
    annotations, service_class = result.findings
    assert not result.error_count and (annotations.line, service_class.line) == (5, 8)
    assert annotations.message.endswith("ignored: kube-vip.io/egress")
    assert "purelb.io/purelb gets no address" in service_class.message


def test_k3s_kinds_get_the_equivalent_addon(tmp_path: Path) -> None:
    (tmp_path / "k3s.yaml").write_text(
        """
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: blog, namespace: kube-system}
spec:
  repo: https://charts.example.com
  chart: ghost
  version: 1.2.3
  targetNamespace: web
  bootstrap: true
  valuesContent: "ingress: {enabled: false, title: 'a  b'}"
  set: {ingress.enabled: "true"}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: login}
"""
    )
    chart_line, traefik_line = reports.write(run.check([tmp_path]), Format.TEXT).splitlines()[:2]
    assert yaml.safe_load(chart_line.partition("(without bootstrap): ")[2]) == {
        "name": "blog",
        "namespace": "web",
        "chart": {
            "name": "ghost",
            "repository": "https://charts.example.com",
            "version": "1.2.3",
            "values": {"ingress": {"enabled": True, "title": "a  b"}},
        },
    }
    assert "addons" in traefik_line and "https://traefik.github.io/charts" in traefik_line


def test_check_passes_flags_to_its_api_server(tmp_path: Path) -> None:
    container = {"name": "c", "image": "x", "securityContext": {"privileged": True}}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [container]}}
    (tmp_path / "pod.json").write_text(json.dumps(pod))
    flag = "--flag=kube-apiserver-arg=allow-privileged=false"
    assert main.run(["dev", flag, "--check", str(tmp_path)]) == run.FINDINGS_EXIT_CODE


@pytest.mark.parametrize(
    "arguments",
    [
        *("--check x --apply y", "--check x --restore y", "--check x --assets", "--assets -- ls"),
        *("--stop --check x", "--stop -- ls", "--background -- ls"),
    ],
)
def test_conflicting_options_are_rejected(arguments: str, capsys) -> None:
    assert main.run(["dev", *arguments.split()]) == 64
    assert "cannot be combined" in capsys.readouterr().err
