"""Kubernetes' functions: values, errors, runtime costs and estimates."""

from typing import Any

import pytest

from control_plane.lib.cel import errors, types, values
from control_plane.lib.cel.environment import Environment
from control_plane.lib.cel.library import authz, jsonpatch

_environment = Environment.kubernetes_base_environment().extend(
    {
        "authorizer": authz.AUTHORIZER,
        "authorizer.requestResource": authz.RESOURCE_CHECK,
        "object": types.DYN,
    },
    jsonpatch.resolve_struct_type,
)


def _fake_authorize(check: authz.Check) -> authz.CheckResult:
    return authz.CheckResult(check.verb == "get", "because", "broken" if check.verb == "fail" else "")


_authorizer = authz.Authorizer(_fake_authorize)
_BINDINGS: dict[str, Any] = {
    "authorizer": _authorizer,
    "authorizer.requestResource": _authorizer.request_resource(authz.Check("", resource="pods")),
    "object": {"a": [1]},
}


def run(expression: str) -> tuple[Any, int, tuple[int, int]]:
    program = _environment.compile(expression)
    value, error, cost = program.run(_BINDINGS)
    if error is not None:
        raise error
    if isinstance(value, values.Optional):
        value = value.value if value.present else None
    return value, cost, program.cost_estimate


@pytest.mark.parametrize(
    ("expression", "value", "cost", "estimate"),
    [
        ("quantity('50M').isLessThan(quantity('50Mi'))", True, 3, (3, 3)),
        ("quantity('200M') == quantity('0.2G')", True, 3, (3, 3)),
        ("quantity('50k').add(quantity('20')) == quantity('50.02k')", True, 5, (5, 5)),
        ("quantity('50k').add(20).sub(quantity('100k')).sub(-50000).asInteger()", 20, 6, (6, 6)),
        ("quantity('200M').compareTo(quantity('0.3G')) < 0", True, 4, (4, 4)),
        ("quantity('50.703k').asApproximateFloat()", 50703.0, 2, (2, 2)),
        ("quantity('1500m').isInteger()", False, 2, (2, 2)),
        ("isQuantity('20M') && !isQuantity('20Mo')", True, 3, (1, 3)),
        ("ip('192.168.0.1').family()", 4, 3, (3, 3)),
        ("ip('2001:db8:3333:4444:5555:6666:7777:8888').family()", 6, 5, (5, 5)),
        ("ip('127.0.0.1').isLoopback()", True, 2, (2, 2)),
        ("ip('224.0.0.1').isLinkLocalMulticast()", True, 2, (2, 2)),
        ("ip('169.254.1.1').isLinkLocalUnicast()", True, 3, (3, 3)),
        ("ip('255.255.255.255').isGlobalUnicast()", False, 3, (3, 3)),
        ("ip.isCanonical('2001:db8::abcd')", True, 3, (3, 3)),
        ("ip.isCanonical('2001:DB8::abcd')", False, 3, (3, 3)),
        ("isIP('::ffff:1.2.3.4') || isIP('01.2.3.4')", False, 3, (2, 3)),
        ("string(ip('::1'))", "::1", 2, (2, 2)),
        ("cidr('192.168.0.0/16').containsIP(ip('192.0.0.1'))", False, 4, (4, 7)),
        ("cidr('192.168.0.0/16').containsIP('192.168.0.1')", True, 5, (5, 8)),
        ("cidr('2001:db8::/32').containsIP('2001:db8:3333:4444:5555:6666:7777:8888')", True, 7, (7, 10)),
        ("cidr('192.168.0.0/16').containsCIDR('192.168.1.0/24')", True, 7, (7, 11)),
        ("cidr('192.168.0.0/16').containsCIDR(cidr('192.0.0.0/8'))", False, 7, (7, 11)),
        ("string(cidr('192.168.3.4/16').masked())", "192.168.0.0/16", 4, (4, 4)),
        ("cidr('192.168.0.0/16').prefixLength()", 16, 3, (3, 3)),
        ("isCIDR('1.2.3.4')", False, 1, (1, 1)),
        ("'ABCDEFGHIJ abcdefghij'.lowerAscii()", "abcdefghij abcdefghij", 3, (3, 3)),
        ("'abc 123 def 123'.replace('123', '456')", "abc 456 def 456", 3, (3, 3)),
        ("'abc 123 def 123'.split(' ', 2)", ["abc", "123 def 123"], 3, (3, 3)),
        ("'abc 123 def 123'.find('[0-9]+')", "123", 4, (4, 4)),
        ("'123 abc 456'.findAll('[0-9]+', 1)", ["123"], 4, (4, 4)),
        ("url('https://user@host:80/a b?k=1&k=2#f').getQuery()", {"k": ["1", "2"]}, 5, (5, 5)),
        ("url('https://host:80/a b').getEscapedPath()", "/a%20b", 3, (3, 3)),
        ("url('https://[::1]:80/').getHostname()", "::1", 3, (3, 3)),
        ("url('/path').getScheme() == '' && isURL('https://a') && !isURL('../x')", True, 5, (2, 5)),
        ("semver('1.2.3').isLessThan(semver('1.10.0'))", True, 3, (3, 3)),
        ("semver('1.0.0-alpha').compareTo(semver('1.0.0'))", -1, 4, (4, 4)),
        ("semver('v01.2', true).minor()", 2, 2, (2, 2)),
        ("isSemver('1.2') || isSemver('01.2.3')", False, 2, (1, 2)),
        ("format.dns1123Label().validate('a').hasValue()", False, 10, (34, 34)),
        ("format.named('nothing').hasValue()", False, 2, (2, 2)),
        ("format.named('date').value().validate('2020-02-30').value()", ["invalid date"], 51, (35, 35)),
        ("[3, 1, 2].isSorted()", False, 3, (13, 13)),
        ("['b', 'a'].min()", "a", 0, (12, 3689348814741910540)),
        ("[1, 2, 3].sum() + [duration('1s')].map(d, int(d)).sum()", 1000000006, 20, (51, 51)),
        ("[1, 2, 1].lastIndexOf(1)", 2, 3, (13, 13)),
        ("[2, 1].sort() == [1, 2] && [1, 1].distinct() == [1]", True, 40, (40, 80)),
        ("[{'n': 2}, {'n': 1}].sortBy(e, e.n).map(e, e.n)", [1, 2], 79, (207, 207)),
        ("sets.equivalent([1, 2, 3], [3, 2, 1])", True, 19, (39, 39)),
        ("{'a': 1, 'b': 2}.transformMap(k, v, v > 1, v * 2)", {"b": 4}, None, None),
        ("[10, 20].transformList(i, v, i + v)", [10, 21], None, None),
        ("authorizer.path('/healthz').check('get').allowed()", True, 350003, (350003, 350003)),
        (
            "authorizer.group('apps').resource('deployments').subresource('status').namespace('test')"
            ".name('backend').check('create').reason()",
            "because",
            350007,
            (350007, 350007),
        ),
        ("authorizer.requestResource.check('fail').error()", "broken", 350002, (350002, 350002)),
        (
            "authorizer.group('').resource('pods').fieldSelector('a=b').check('get').allowed()",
            True,
            350115,
            (350115, 350115),
        ),
        ("Object{spec: Object.spec{replicas: 3}}", {"spec": {"replicas": 3}}, 80, (80, 80)),
        ("jsonpatch.escapeKey('k8s.io/my~label')", "k8s.io~1my~0label", 2, (2, 2)),
        (
            "[JSONPatch{op: 'add', path: '/a', value: object.a}]",
            [{"op": "add", "path": "/a", "value": [1]}],
            52,
            (51, 51),
        ),
    ],
)
def test_library_functions_match_upstream_values_and_costs(
    expression: str, value: Any, cost: int | None, estimate: tuple[int, int] | None
) -> None:
    actual, actual_cost, estimated = run(expression)
    assert actual == value
    if cost is not None:
        assert actual_cost == cost
    if estimate is not None:
        assert tuple(estimated) == estimate


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        (
            "quantity('20Mo')",
            "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
        ),
        ("quantity('50m').asInteger()", "cannot convert value to integer"),
        ("ip('::ffff:1.2.3.4')", 'IPv4-mapped IPv6 address "::ffff:1.2.3.4" is not allowed'),
        ("ip('fe80::1%en0')", 'IP address "fe80::1%en0" with zone value is not allowed'),
        ("object.a.foo", "unsupported index type 'string' in list"),
        ("dyn([]).max()", "max called on empty list"),
        ("'x'.find('(')", "Illegal regex: error parsing regexp: missing closing ): `(`"),
        ("semver('1.2')", "No Major.Minor.Patch elements found"),
        (
            "url('no')",
            'URL parse error during conversion from string: parse "no": invalid URI for request',
        ),
        ("authorizer.path(' ').check('get')", "path must not be empty"),
        ("authorizer.serviceAccount('default', 'a_b')", "Invalid service account name"),
        ("[1, 2].slice(1, 3)", "cannot slice(1, 3), list is length 2"),
        ("[1].map(e, dyn(e)).transformMapEntry(i, v, {'k': v})['q']", "no such key: q"),
        ("[1, 2].transformMapEntry(i, v, {'k': v})", "insert failed: key k already exists"),
    ],
)
def test_evaluation_errors_match_upstream_messages(expression: str, message: str) -> None:
    with pytest.raises(errors.EvaluationError) as error:
        run(expression)
    assert str(error.value) == message


async def test_uncached_authorizer_checks_suspend_evaluation_until_resolved() -> None:
    cache = authz.CheckCache()
    checks: list[authz.Check] = []

    async def authorize(check: authz.Check) -> authz.CheckResult:
        checks.append(check)
        return authz.CheckResult(check.verb == "get")

    # An error would be made up for by ||; a question without an answer is not.
    program = _environment.compile(
        "authorizer.path('/x').check('post').allowed() || authorizer.path('/x').check('get').allowed()"
    )
    bindings = {"authorizer": authz.Authorizer(cache.get_result)}
    assert await authz.run_with_authz_checks(lambda: program.evaluate(bindings), cache, authorize) is True
    assert [check.verb for check in checks] == ["post", "get"]


def test_cel_object_type_names_must_match_field_path() -> None:
    valid, _, _ = run("Object{spec: Object.spec{containers: [Object.spec.containers{name: 'a'}]}}")
    assert jsonpatch.check_object_type_names(valid) is None
    invalid, _, _ = run("Object{spec: Object.wrong{}}")
    assert jsonpatch.check_object_type_names(invalid) == (
        'unexpected type name "Object.wrong", expected "Object.spec", '
        "which matches field name path from root Object type"
    )
