"""What the server fills in, keeps or drops when an object is written. Each public function is a scenario."""

from tests.parity.registry.objects import HELD, LABELS, container, pod, workload
from tests.parity.registry.session import Session

ONE = {"cpu": "1", "memory": "1Gi"}
LEGACY = {"pod.beta.kubernetes.io/init-containers": "[]", "kept": "yes"}


def pod_level_resources(api: Session) -> None:
    api.create("pods", "a", spec=pod(container(limits=ONE), resources={"requests": ONE}))
    api.create("pods", "b", spec=pod(container(requests=ONE), resources={"requests": {"cpu": "2"}}))
    api.create("pods", "c", spec=pod(container(limits=ONE), container("d"), resources={"requests": ONE}))
    api.patch("pods/a", spec={"resources": None}, metadata={"labels": LABELS})
    api.patch("pods/a/resize", spec={"resources": None})
    api.patch("pods/a/resize", spec={"resources": {"limits": None}})
    api.patch("pods/b/resize", spec={"resources": {"requests": {"cpu": "3", "memory": None}}})
    api.given("limitranges", "l", spec={"limits": [{"type": "Container", "defaultRequest": {"cpu": "100m"}}]})
    api.wait_for("100m", "pods", spec=pod())
    api.create("pods", "d", spec=pod(resources={"limits": {"cpu": "4", "memory": "8Gi"}}))


def claim_statuses_outlast_older_clients(api: Session) -> None:
    spec = pod(
        container(limits={"example.com/gpu": "1"}),
        resourceClaims=[{"name": "gpu", "resourceClaimTemplateName": "t"}],
    )
    mapping = {"containerName": "c", "resourceName": "example.com/gpu", "requestName": "r"}
    status = {
        "resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "a-gpu"}],
        "extendedResourceClaimStatus": {"resourceClaimName": "a-extended", "requestMappings": [mapping]},
    }
    api.given("pods", "a", spec=spec, status=status)
    api.patch("pods/a/status", status={"message": "m", **dict.fromkeys(status)})


def init_container_annotations(api: Session) -> None:
    api.create("pods", "a", {"annotations": LEGACY}, spec=pod())
    api.patch("pods/a", metadata={"annotations": LEGACY})
    api.patch("pods/a/status", metadata={"annotations": LEGACY})
    api.create("pods/a/binding", "a", {"annotations": LEGACY}, target={"name": "n"})
    api.send("GET", "pods/a")
    template = {"metadata": {"labels": LABELS, "annotations": LEGACY}, "spec": pod()}
    api.create("deployments", "a", {"annotations": LEGACY}, spec=workload() | {"template": template})
    api.patch("deployments/a", spec={"template": template})


def update_without_namespace(api: Session) -> None:
    """The finalizers of an object that has outlived its namespace can be removed."""
    api.given("configmaps", "a", HELD)
    api.delete("namespaces/NS")
    api.replace("namespaces/NS/finalize", spec={})
    api.wait_for('namespaces \\"', "configmaps")
    api.patch("configmaps/a", metadata={"finalizers": None})


def webhook_rules_for_reviews(api: Session) -> None:
    groups = ["authentication.k8s.io", "authorization.k8s.io"]
    rules = [
        {"apiGroups": api_groups, "resources": resources, "apiVersions": ["v1"], "operations": ["CREATE"]}
        for api_groups, resources in (
            (["*"], ["tokenreviews"]),
            (groups, ["*"]),
            (groups, ["subjectaccessreviews", "tokenreviews", "other"]),
        )
    ]
    webhook = {
        "name": "a.example.com",
        "clientConfig": {"service": {"namespace": "none", "name": "none"}},
        "rules": rules,
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    for kind in ("mutating", "validating"):
        api.create(f"{kind}webhookconfigurations?dryRun=All", "NS", webhooks=[webhook])


def tokens_for_webhooks(api: Session) -> None:
    """The feature gate APIServerWebhookAuthenticationToken is off."""
    attestations = {"admissionReviewAPIGroups": ["apps"]}
    kind = "MutatingWebhookConfiguration"
    reference = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "name": "a"}
    for spec in (
        {"attestations": attestations},
        {"attestations": attestations, "boundObjectRef": reference, "audiences": ["a"]},
    ):
        api.send("POST", "serviceaccounts/default/token", {"spec": spec})


def device_objects(api: Session) -> None:
    consumption = {"counterSet": "s", "counters": {"c": {"value": "1"}}, "compatibilityGroups": ["g"]}
    for name in ("a", "b"):
        spec = {
            "driver": "example.com",
            "allNodes": True,
            "pool": {"name": f"NS-{name}", "resourceSliceCount": 1},
            "devices": [{"name": "d", "consumesCounters": [consumption]}],
        }
        api.create("resourceslices", f"NS-{name}", spec=spec)
    api.send("GET", "resourceslices?fieldSelector=spec.pool.name=NS-b")
    spec = {"taint": {"key": "k", "effect": "None"}, "deviceSelector": {"driver": "none.example.com"}}
    api.given("devicetaintrules", "NS", spec=spec)
    api.replace("devicetaintrules/NS", spec=spec)
    api.delete("devicetaintrules/NS")
