"""Any text quickly yields either an expression or an error."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from control_plane.lib.cel import errors, limits, schemas, types, values
from control_plane.lib.cel.environment import Environment

_environment = Environment.kubernetes_base_environment().extend(
    {"x": types.DYN, "s": types.STRING}, bindings=True
)
_PIECES = st.sampled_from(
    [
        "x",
        "s",
        "a",
        ".",
        "?.",
        "[",
        "]",
        "(",
        ")",
        "{",
        "}",
        ",",
        ":",
        "?",
        "+",
        "-",
        "*",
        "/",
        "%",
        "!",
        "==",
        "<",
        "&&",
        "||",
        " in ",
        "1",
        "2u",
        "1.5",
        "'a'",
        '"b"',
        "b'c'",
        "'''",
        "\\",
        "true",
        "null",
        "has(",
        ".all(i,",
        ".map(i,",
        ".exists(i,",
        ".filter(i,",
        "optional.of(",
        ".orValue(",
        "size(",
        "matches(",
        "\n",
        "//",
        "`",
        "é",
        "\u0000",
        "int(",
        "timestamp('",
        "9223372036854775807",
        ".format([",
        "%s",
        "cel.bind(v,",
    ]
)
_json = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.floats() | st.text(max_size=5),
    lambda children: (
        st.lists(children, max_size=3) | st.dictionaries(st.text(max_size=3), children, max_size=3)
    ),
    max_leaves=8,
)


def _run(source: str, value: object) -> None:
    try:
        program = _environment.compile(source)
    except errors.CompileError as error:
        assert str(error)
        return
    result, failure, cost = program.run({"x": value, "s": "text"})
    assert cost >= 0
    if failure is None:
        values.to_json(result)
    assert program.cost_estimate.min >= 0


@given(st.lists(_PIECES, max_size=12).map("".join), _json)
@settings(max_examples=400, deadline=None)
def test_random_expression_fragments_never_crash(source: str, value: object) -> None:
    _run(source, value)


@given(st.text(max_size=60), _json)
@settings(max_examples=200, deadline=None)
def test_arbitrary_source_text_never_crashes(source: str, value: object) -> None:
    _run(source, value)


_OPERATIONS = (
    "x + 1",
    "x == x",
    "x < 2",
    "x.a",
    "x[0]",
    "x['a']",
    "size(x)",
    "x.all(i, i > 0)",
    "string(x)",
    "int(x)",
    "x in [1]",
    "-x",
    "!x",
    "x ? 1 : 2",
    "x.map(i, i)",
    "x.?a.orValue(1)",
    "type(x)",
    "'%s %d'.format([x, x])",
    "duration(x)",
    "timestamp(x)",
    "x.matches(s)",
    "[x].sort()",
    "x.join(',')",
    "has(x.a.b)",
    "x.startsWith('a')",
    "{x: 1}",
    "quantity(x)",
    "ip(x)",
)


@given(st.sampled_from(_OPERATIONS), _json)
@settings(max_examples=400, deadline=None)
def test_arbitrary_values_never_crash_operations(source: str, value: object) -> None:
    _run(source, value)


@pytest.mark.parametrize(
    "source",
    [
        pytest.param("(" * 5000, id="parentheses"),
        pytest.param("(" * 5000 + "1" + ")" * 5000, id="closed-parentheses"),
        pytest.param("[" * 5000, id="brackets"),
        pytest.param("!" * 50_001 + "true", id="negations"),
        pytest.param("1" + "+1" * 20_000, id="sums"),
        pytest.param("x" + ".a" * 20_000, id="selections"),
        pytest.param("true" + "&&true" * 10_000, id="conjunctions"),
        pytest.param("true?" * 5000, id="conditions"),
        pytest.param("1" * 90_000, id="digits"),
        pytest.param("'\\" * 40_000, id="quotes"),
        pytest.param("\\'''" * 25_000, id="triple-quotes"),
        pytest.param("x" * 100_001, id="too-long"),
        pytest.param("[x" + ".map(i, [i" * 2000, id="loops"),
        pytest.param("{'a':" * 3000, id="maps"),
        pytest.param("a(" * 3000, id="calls"),
    ],
)
def test_large_expressions_terminate(source: str) -> None:
    # What grows faster than the text would not end within anybody's patience.
    _run(source, {})


def test_nested_macros_do_not_cause_exponential_work() -> None:
    program = _environment.compile("optional.of(1)" + ".optMap(v, v + 1)" * 60)
    assert program.cost_estimate.max > 0
    with pytest.raises(errors.CostLimitExceeded):
        program.evaluate({})


@pytest.mark.parametrize(
    "expression",
    [
        pytest.param("cel.bind(a, x, " + "cel.bind(a, a + a, " * 40 + "a" + ")" * 41, id="lists"),
        pytest.param("s.replace('', s)", id="replace"),
        pytest.param("x.map(e, s).join(s)", id="join"),
        pytest.param("('%s' + '%s%s%s%s%s%s%s%s%s').format(x.map(e, dyn(s)))", id="format"),
    ],
)
def test_cheap_expressions_cannot_build_huge_values(expression: str) -> None:
    program = _environment.compile(expression)
    for _ in range(2):
        outcome = program.run({"x": list(range(10)), "s": "s" * 5_000_000})
        assert isinstance(outcome[1], errors.CostLimitExceeded) or len(outcome[0]) < 33_000_000


def test_large_sets_are_compared_in_linear_time() -> None:
    items = schemas.from_schema(
        {"type": "array", "items": {"type": "integer"}, "x-kubernetes-list-type": "set"}
    )
    assert items is not None
    environment = Environment.kubernetes_base_environment().extend({"a": items, "b": items})
    numbers = list(range(100_000))
    bindings = {"a": numbers, "b": numbers[::-1]}
    # Quadratic comparisons of this many would take hours.
    assert environment.compile("a == b && (a + b).size() == a.size()").evaluate(bindings) is True
    sorting = environment.compile("(a + b).distinct().sort().size() == a.size()")
    assert sorting.run(bindings, limits.MAX_UINT64)[0] is True


def test_expression_size_limit_is_reported() -> None:
    with pytest.raises(errors.CompileError) as error:
        _environment.compile("x" * 100_001)
    assert "expression code point size exceeds limit: size: 100001, limit 100000" in str(error.value)


def test_regular_expressions_take_linear_time() -> None:
    program = _environment.compile("x.matches('^(a+)+$')")
    assert program.evaluate({"x": "a" * 5000 + "b"}) is False
