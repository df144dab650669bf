"""Updates, deletions and subresources. Each public function is a scenario."""

import base64

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.parity.registry.objects import HELD, LABELS, container, pod, pvc, workload
from tests.parity.registry.session import Session

GIB = str(2**30)


def pod_deletion(api: Session) -> None:
    api.given("pods", "a", HELD, spec=pod(nodeName="n"))
    for options in (
        {"preconditions": {"uid": "other"}},
        {"preconditions": {"resourceVersion": "1"}},
        {"gracePeriodSeconds": 600, "dryRun": ["All"]},
        {"gracePeriodSeconds": 900},
        {"gracePeriodSeconds": 1000, "propagationPolicy": "Foreground"},
        {"gracePeriodSeconds": 300, "propagationPolicy": "Orphan"},
        {"gracePeriodSeconds": -1},
        {"gracePeriodSeconds": 0, "propagationPolicy": "Background"},
    ):
        api.delete("pods/a", **options)
    api.create("pods", "a", spec=pod())
    api.patch("pods/a", metadata={"deletionTimestamp": None, "deletionGracePeriodSeconds": None})
    api.patch("pods/a", metadata={"finalizers": ["example.com/more"]})
    api.patch("pods/a/status", metadata={"finalizers": None})
    api.send("GET", "pods/a")
    api.given("pods", "patient", spec=pod(nodeName="n", terminationGracePeriodSeconds=2**40))
    api.delete("pods/patient")
    api.delete("pods/patient", gracePeriodSeconds=0)


def uid_precondition_before_admission(api: Session) -> None:
    """A client that updates what the namespace's deletion has just removed gets a conflict."""
    spec = {"type": "ExternalName", "externalName": "a.example"}
    api.replace("services/a", {"uid": "deleted"}, spec=spec)
    api.delete("namespaces/NS")
    api.wait_for("being terminated", "services", spec=spec)
    api.replace("services/a", {"uid": "deleted"}, spec=spec)
    api.send("PUT", "services/a?dryRun=All", {"metadata": {"name": "a", "uid": "deleted"}, "spec": spec})
    api.replace("services/a", spec=spec)


def namespace_deletion(api: Session) -> None:
    api.delete("namespaces/NS", preconditions={"uid": "other"})
    api.delete("namespaces/NS", preconditions={"resourceVersion": "1"})
    api.patch("namespaces/NS/status", status={"phase": "Terminating"})
    api.replace("namespaces/NS/finalize", spec={"finalizers": ["bad"]})
    api.replace("namespaces/NS/finalize", spec={})
    api.delete("namespaces/NS")
    api.given("namespaces", "NS-b", HELD)
    api.delete("namespaces/NS-b", orphanDependents=False)
    api.delete("namespaces/NS-b", propagationPolicy="Orphan")
    api.patch("namespaces/NS-b/status", status={"phase": "Active"})
    api.patch("namespaces/NS-b", metadata={"finalizers": None}, spec={"finalizers": None})
    api.replace("namespaces/NS-b/finalize", spec={})
    api.send("GET", "namespaces/NS-b")
    api.delete("namespaces/default")


def binding(api: Session) -> None:
    api.given("pods", "a", spec=pod(), status={"nominatedNodeName": "n"})
    api.given("pods", "gated", spec=pod(schedulingGates=[{"name": "g"}]))
    api.given("pods", "deleted", HELD, spec=pod())
    api.delete("pods/deleted")
    for path, name, meta in (
        ("pods/a/binding", "other", {}),
        ("pods/a/binding", "", {}),
        ("pods/a/binding", "a", {"uid": "other"}),
        ("pods/a/binding", "a", {"resourceVersion": "1"}),
        ("pods/a/binding?dryRun=All", "a", {}),
        ("bindings", "gated", {}),
        ("bindings", "deleted", {}),
        ("bindings", "missing", {}),
        ("bindings", "a", {"annotations": {"by": "test"}}),
        ("pods/a/binding", "a", {}),
    ):
        api.create(path, name, meta, target={"name": "n"})


def eviction(api: Session) -> None:
    def evict(name: str, **options: object) -> None:
        api.create(
            f"pods/{name}/eviction", name, apiVersion="policy/v1", kind="Eviction", deleteOptions=options
        )

    def set_pdb(**status: int) -> None:
        api.patch("poddisruptionbudgets/a/status", status={"observedGeneration": 1, **status})

    for name, phase in (("ready", "Running"), ("unready", "Running"), ("pending", "Pending")):
        conditions = [{"type": "Ready", "status": str(name == "ready")}]
        status = {"phase": phase, "conditions": conditions}
        api.given("pods", name, {"labels": LABELS}, spec=pod(nodeName="n"), status=status)
    api.given("poddisruptionbudgets", "a", spec={"selector": {"matchLabels": LABELS}})
    api.given("poddisruptionbudgets", "no-selector", spec={})
    evict("pending")
    set_pdb(currentHealthy=1, desiredHealthy=2)
    evict("unready")
    set_pdb(desiredHealthy=1)
    evict("ready")
    evict("unready", gracePeriodSeconds=5)
    set_pdb(currentHealthy=2, disruptionsAllowed=1)
    api.given("poddisruptionbudgets", "all", spec={"selector": {}})
    evict("ready")
    api.delete("poddisruptionbudgets/all")
    api.create("pods/ready/eviction", "", apiVersion="policy/v1", kind="Eviction")
    evict("ready", dryRun=["All"])
    evict("ready", propagationPolicy="Foreground")
    evict("ready")
    evict("missing")
    for path in ("poddisruptionbudgets/a", "pods/ready", "pods/unready", "pods/pending"):
        api.send("GET", path)


def pod_subresources(api: Session) -> None:
    def sized(cpu: str, name: str = "c", **more: str) -> dict:
        return container(name, requests={"cpu": cpu, **more})

    api.given("pods", "a", spec=pod(sized("1"), sized("1", "d")))
    for containers in (
        [sized("2") | {"image": "ignored"}, sized("1", "d")],
        [sized("2")],
        [sized("1", "d"), sized("2")],
        [sized("2", **{"ephemeral-storage": "1Gi"}), sized("1", "d")],
        [
            sized("2") | {"resizePolicy": [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]},
            sized("1", "d"),
        ],
    ):
        api.patch("pods/a/resize", metadata={"labels": LABELS}, spec={"containers": containers})
    debugger = {"name": "e", "image": "i"}
    for containers in ([debugger], [debugger | {"image": "j"}], [debugger, debugger | {"name": "c"}], None):
        api.patch(
            "pods/a/ephemeralcontainers", spec={"ephemeralContainers": containers, "hostname": "ignored"}
        )
    api.patch("pods/a/status", metadata={"labels": LABELS}, spec={"hostname": "x"}, status={"qosClass": None})


def equal_quantities_are_no_change(api: Session) -> None:
    """Only the verdicts are compared, because the generation differs as the manual says."""

    def spec_of(resource: str, size: str) -> dict:
        sized = pod(container(limits={"ephemeral-storage": size}), restartPolicy="Never")
        return {
            "pods": sized,
            "jobs": {"template": {"spec": sized}},
            "persistentvolumeclaims": pvc(size),
            "statefulsets": workload(volumeClaimTemplates=[{"metadata": {"name": "v"}, "spec": pvc(size)}]),
        }[resource]

    for resource in ("pods", "jobs", "persistentvolumeclaims", "statefulsets"):
        api.given(resource, "a", spec=spec_of(resource, "1Gi"))
        for size in (GIB, "1G"):
            response = api.request("PATCH", f"{resource}/a", {"spec": spec_of(resource, size)})
            api.note(f"{resource} {size}", response.status_code)
    response = api.request("PATCH", "pods/a/resize", {"spec": spec_of("pods", "1Gi")})
    api.note("resize", response.status_code)
    api.given("runtimeclasses", "NS", handler="h", overhead={"podFixed": {"memory": "1Gi"}})
    api.patch("runtimeclasses/NS", overhead={"podFixed": {"memory": GIB}})


def scale(api: Session) -> None:
    selector = {"matchExpressions": [{"key": "app", "operator": "In", "values": ["b", "a"]}]}
    specs = {
        resource: workload(selector=selector) for resource in ("deployments", "statefulsets", "replicasets")
    }
    for resource, spec in (specs | {"replicationcontrollers": workload(selector=LABELS)}).items():
        api.given(resource, "a", spec=spec)
        path = f"{resource}/a/scale"
        api.replace(path, {"labels": LABELS}, spec={"replicas": 3})
        api.replace(path, {"resourceVersion": "1"}, spec={"replicas": 4})
        api.replace(path, {"uid": "other"}, spec={"replicas": 4})
        api.patch(path, spec={"replicas": None})
        api.replace(f"{resource}/missing/scale", spec={})
        api.send("GET", f"{resource}/a")


def tokens(api: Session) -> None:
    api.given("serviceaccounts", "other")
    api.given("pods", "a", spec=pod(nodeName="missing"))
    api.given("secrets", "a")
    api.create("serviceaccounts/default/token", "other", spec={})
    api.create("serviceaccounts/missing/token", "other", spec={})
    for account, reference in (
        ("default", {"kind": "Pod", "name": "a"}),
        ("default", {"kind": "Pod", "name": "a", "uid": "other"}),
        ("other", {"kind": "Pod", "name": "a", "uid": "other"}),
        ("other", {"kind": "Secret", "name": "a"}),
        ("other", {"kind": "Node", "name": "missing"}),
        ("other", {"kind": "Job", "apiVersion": "batch/v1", "name": "a"}),
    ):
        api.create(f"serviceaccounts/{account}/token", "", spec={"boundObjectRef": reference})


def certificate_requests(api: Session) -> None:
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name.from_rfc4514_string("CN=a"))
    pem = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(
        serialization.Encoding.PEM
    )
    spec = {"request": base64.b64encode(pem).decode(), "signerName": "example.com/a", "usages": ["any"]}
    api.given("certificatesigningrequests", "NS", {"labels": {"owned": "a"}}, spec=spec)
    approved, denied, failed = ({"type": name, "status": "True"} for name in ("Approved", "Denied", "Failed"))
    for subresource, conditions in (
        ("", [approved]),
        ("/approval", [approved]),
        ("/status", [approved | {"reason": "Ignored"}, failed]),
        ("/approval", [approved | {"reason": "Changed"}, failed]),
        ("/status", [approved]),
        ("/approval", [denied, failed]),
    ):
        path = f"certificatesigningrequests/NS{subresource}"
        api.patch(path, spec={"signerName": "example.com/b"}, status={"conditions": conditions})
    entries = api.request("GET", "certificatesigningrequests/NS").json()["metadata"]["managedFields"]
    api.note("subresources that own fields", sorted(entry.get("subresource", "") for entry in entries))


def role_escalation(api: Session) -> None:
    def rule(verb: str, resource: str, group: str = "") -> dict:
        return {"verbs": [verb], "resources": [resource], "apiGroups": [group]}

    def bind(role: str) -> dict:
        return {"roleRef": {"kind": "Role", "name": role}, "subjects": [{"kind": "User", "name": "u"}]}

    verbs = [rule(verb, "*", "rbac.authorization.k8s.io") for verb in ("create", "patch")]
    api.given("roles", "own", rules=[*verbs, rule("get", "pods")])
    api.given("roles", "wide", HELD, rules=[rule("get", "secrets")])
    api.given("rolebindings", "own", **bind("own"))
    api.wait_for_permission("u", "roles")
    api.create("roles", "a", user="u", rules=[rule("get", "pods")])
    api.create("roles", "b", user="u", rules=[rule("get", "pods/log")])
    for role in ("a", "wide", "missing"):
        api.create("rolebindings", role, user="u", **bind(role))
    api.patch("roles/wide", "u", metadata={"finalizers": None})
    api.patch("roles/wide", "u", metadata={"labels": LABELS})


def json_in_secrets_and_annotations(api: Session) -> None:
    for text in (
        b"{}",
        b"null",
        b"[]",
        b"1",
        b"",
        b'{"a":NaN}',
        b'{"a":"\xff"}',
        b"\xef\xbb\xbf{}",
        b'{"a":1}x',
    ):
        data = {".dockerconfigjson": base64.b64encode(text).decode()}
        api.create("secrets?dryRun=All", "a", type="kubernetes.io/dockerconfigjson", data=data)
    for text in ("YQ==\n", "YQ=", "YQ===", "YWJj=", "YQ==YQ==", "Y Q=="):
        body = {"metadata": {"name": "b"}, "data": {"a": text}}
        api.note("base64", api.request("POST", "secrets?dryRun=All", body).status_code)
    for text in (
        '[{"KEY":"a","Operator":"Exists"}]',
        '[{"Key":"a","OPERATOR":"Bad"}]',
        '[{"key":null,"operator":"Exists","unknown":1}]',
        '[{"key":"a","tolerationSeconds":"1","effect":"NoExecute"}]',
        '[{"key":0}]',
        "[null]",
        "[1]",
        "null",
        "{}",
        "[",
    ):
        annotations = {"scheduler.alpha.kubernetes.io/tolerations": text}
        api.create("pods?dryRun=All", "a", {"annotations": annotations}, spec=pod())
    metric = '[{"TYPE":"Pods","PODS":{"metricname":"m","TargetAverageValue":"1"}}]'
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}
    body = {
        "metadata": {"name": "a", "annotations": {"autoscaling.alpha.kubernetes.io/metrics": metric}},
        "spec": {"scaleTargetRef": target, "maxReplicas": 2},
    }
    api.note(
        "HPA", api.request("POST", "horizontalpodautoscalers", body).json()["metadata"].get("annotations")
    )
