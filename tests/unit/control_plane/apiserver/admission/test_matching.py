"""Which requests match rules, selectors and policies."""

from collections.abc import Sequence
from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.admission import matching, objects
from control_plane.apiserver.admission.matching import Criteria, MatchedResource
from control_plane.apiserver.storage.interface import Store
from tests.unit.control_plane.apiserver.admission.chain_server import admission_attributes
from tests.unit.control_plane.apiserver.fake_store import FakeStore

V1BETA1 = MatchedResource(
    "apps", "v1beta1", "deployments", "", GroupVersionKind("apps", "v1beta1", "Deployment")
)


class TwoVersions:
    """Deployments are served as v1 and v1beta1."""

    def equivalents(
        self, group: str, version: str, resource: str, subresource: str
    ) -> Sequence[MatchedResource]:
        return (V1BETA1,) if (group, version, resource) == ("apps", "v1", "deployments") else ()

    async def convert(self, obj: Object, source: MatchedResource, target: MatchedResource) -> Object:
        return {**obj, "apiVersion": target.kind.api_version}

    def check(self, obj: Object, matched: MatchedResource) -> Object:
        return obj

    def default(self, obj: Object, matched: MatchedResource) -> None:
        """Sets no defaults."""


@pytest.fixture
def matcher() -> matching.Matcher:
    store = FakeStore()
    store.put("namespaces", {"metadata": {"name": "shop", "labels": {"tier": "front"}}})
    return matching.Matcher(objects.Objects(cast(Store, store)), TwoVersions())


def rule(
    operations: str = "*", groups: str = "*", versions: str = "*", resources: str = "*", **extra: Any
) -> dict[str, Any]:
    return {
        "operations": operations.split(","),
        "apiGroups": groups.split(","),
        "apiVersions": versions.split(","),
        "resources": resources.split(","),
    } | extra


@pytest.mark.parametrize(
    ("given", "request_", "chosen"),
    [
        pytest.param(rule(), {}, True, id="everything"),
        pytest.param(rule("CREATE,DELETE"), {"operation": "UPDATE"}, False, id="operation"),
        pytest.param(rule(groups=""), {}, True, id="core"),
        pytest.param(rule(groups="apps"), {}, False, id="other-group"),
        pytest.param(rule(versions="v2"), {}, False, id="other-version"),
        pytest.param(rule(resources="pods"), {"resource": "pods/status"}, False, id="no-subresources"),
        pytest.param(rule(resources="pods/*"), {"resource": "pods"}, True, id="all-of-a-resource"),
        pytest.param(rule(resources="*/status"), {"resource": "pods/status"}, True, id="one-subresource"),
        pytest.param(rule(resources="*"), {"resource": "pods/status"}, False, id="star-has-no-subresources"),
        pytest.param(rule(resources="*/*"), {"resource": "pods/status"}, True, id="all"),
        pytest.param(rule(scope="Namespaced"), {}, True, id="namespaced"),
        pytest.param(rule(scope="Cluster"), {}, False, id="not-cluster"),
        pytest.param(rule(scope="Cluster"), {"resource": "nodes", "namespace": ""}, True, id="cluster"),
        pytest.param(
            rule(scope="Cluster"),
            {"resource": "namespaces", "namespace": "shop"},
            True,
            id="namespace-itself",
        ),
        pytest.param(
            rule(scope="Namespaced"), {"resource": "namespaces", "namespace": "shop"}, False, id="namespace"
        ),
        pytest.param(rule(resourceNames=["a"]), {"name": "a"}, True, id="name"),
        pytest.param(rule(resourceNames=["a"]), {"name": "b"}, False, id="other-name"),
    ],
)
async def test_admission_rules_match_expected_requests(
    matcher: matching.Matcher, given: dict[str, Any], request_: dict[str, Any], chosen: bool
) -> None:
    arguments: dict[str, Any] = {
        "operation": "CREATE",
        "resource": "pods",
        "obj": {"metadata": {}},
        **request_,
    }
    attributes = admission_attributes(**arguments)
    criteria = Criteria(rules=matching.parse_rules([given]))
    assert (await matcher.match(criteria, attributes) is not None) is chosen


async def test_equivalent_version_matches_unless_match_policy_is_exact(matcher: matching.Matcher) -> None:
    attributes = admission_attributes("CREATE", "deployments", {"metadata": {}}, group="apps")
    rules = matching.parse_rules([rule(groups="apps", versions="v1beta1", resources="deployments")])
    assert await matcher.match(Criteria(rules=rules), attributes) == V1BETA1
    assert await matcher.match(Criteria(rules=rules, equivalent=False), attributes) is None
    both_versions = matching.parse_rules(
        [rule(groups="apps", versions="v1beta1,v1", resources="deployments")]
    )
    matched = await matcher.match(Criteria(rules=both_versions), attributes)
    assert matched is not None and matched.version == "v1"


async def test_policy_without_rules_matches_all_and_exclude_rules_win(
    matcher: matching.Matcher,
) -> None:
    attributes = admission_attributes("CREATE", "pods", {"metadata": {}})
    assert await matcher.match(matching.policy_criteria({}), attributes) is not None
    assert await matcher.match(matching.webhook_criteria({}), attributes) is None
    excluding = matching.policy_criteria({"excludeResourceRules": [rule(resources="pods")]})
    assert await matcher.match(excluding, attributes) is None


async def test_namespace_selector_filters_requests(matcher: matching.Matcher) -> None:
    front_criteria = matching.webhook_criteria(
        {"rules": [rule(resources="*")], "namespaceSelector": {"matchLabels": {"tier": "front"}}}
    )
    pod = admission_attributes("CREATE", "pods", {"metadata": {}})
    assert await matcher.match(front_criteria, pod) is not None
    # A new Namespace is judged by its own labels, and what is in no namespace is never exempted.
    created = admission_attributes(
        "CREATE", "namespaces", {"metadata": {"labels": {"tier": "back"}}}, namespace="x"
    )
    assert await matcher.match(front_criteria, created) is None
    node = admission_attributes("CREATE", "nodes", {"metadata": {}}, namespace="")
    assert await matcher.match(front_criteria, node) is not None
    with pytest.raises(StatusError, match='namespaces "lost" not found'):
        await matcher.match(
            front_criteria, admission_attributes("CREATE", "pods", {"metadata": {}}, namespace="lost")
        )
    # Who is not asked anyway does not care.
    unmatched_criteria = matching.webhook_criteria(
        {"rules": [rule(resources="x")], "namespaceSelector": {"matchLabels": {"a": "b"}}}
    )
    assert (
        await matcher.match(
            unmatched_criteria, admission_attributes("CREATE", "pods", {"metadata": {}}, namespace="lost")
        )
        is None
    )


@pytest.mark.parametrize(
    ("group", "resource", "kind", "exempt"),
    [
        (
            "admissionregistration.k8s.io",
            "validatingwebhookconfigurations",
            "ValidatingWebhookConfiguration",
            True,
        ),
        ("admissionregistration.k8s.io", "mutatingadmissionpolicies", "MutatingAdmissionPolicy", True),
        ("", "pods", "Pod", False),
    ],
)
def test_admission_config_resources_are_exempt_from_admission_webhooks(
    group: str, resource: str, kind: str, exempt: bool
) -> None:
    attributes = admission_attributes("CREATE", resource, {"metadata": {}}, group=group)
    attributes.kind = GroupVersionKind(group, "v1", kind)
    assert matching.is_exempt(attributes) is exempt
