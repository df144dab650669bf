"""Every regular expression in control_plane/ matches in linear time.

A backtracking match holds the GIL, so not even a worker thread keeps it from stalling a service. The patterns
are collected from the source code, and a new one is checked without being listed here.
"""

import ast
import importlib
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import control_plane
from tests.support.backtracking import matching_time_growth

ROOT = Path(control_plane.__file__).parent
METHODS = {"match", "fullmatch", "search", "findall", "finditer", "sub", "subn", "split"}
#: The position of `flags` among the arguments of each function of `re`.
FLAGS_AT = {"compile": 1, "split": 3, "sub": 4, "subn": 4}

#: Patterns that are only known at run time, by file, and why they are safe.
DYNAMIC = {
    "apiserver/filters/cors.py": "the administrator's --cors-allowed-origins",
    "lib/gateway/regex_validation.py": "compiled to check the syntax, and never matched",
    "api/typecheck.py": "the fixed pieces of a time stamp, each with at most one repetition",
    "api/validation_names.py": "a table of patterns, which is found among the module's values",
    "lib/datastore_files/retention.py": "an escaped name followed by a fixed number of digits",
}
#: Patterns that the analysis reports, by file and start, and why they are linear where they are used.
REVIEWED = {
    ("node/kube_proxy/stale_udp_flows.py", "dst="): "the kernel's connection table, whose lines are short",
    (
        "apiserver/apiextensions/email_addresses.py",
        "(?:",
    ): "every repetition is atomic, and is tried only once",
    ("lib/cel/string_formats.py", "(?<![0-9])"): "an attempt starts only at the first digit of a number",
    (
        "dev/simulation/template.py",
        r"\{\{",
    ): "the search ends at the last closing braces, so no attempt fails",
}


def _find_compiled_patterns(value: Any, depth: int = 0) -> Iterator[re.Pattern[Any]]:
    if isinstance(value, re.Pattern):
        yield value
    elif isinstance(value, (dict, tuple, list)) and depth < 2:
        for item in value.values() if isinstance(value, dict) else value:
            yield from _find_compiled_patterns(item, depth + 1)


def _module_globals(file: Path) -> dict[str, Any]:
    return vars(importlib.import_module(".".join(file.relative_to(ROOT.parent).with_suffix("").parts)))


def _evaluate(node: ast.expr, file: Path) -> Any:
    """Raises: NameError if the value depends on a local variable."""
    code = compile(ast.Expression(node), str(file), "eval")
    try:
        return eval(code, {"re": re})
    except NameError:
        return eval(code, dict(_module_globals(file)))


def regex_uses_in_file(
    file: Path, methods_by_name: dict[str, set[str]]
) -> Iterator[tuple[int, Any, set[str]]]:
    """The line, the pattern (None if it is dynamic) and the methods of each use of `re` in a file."""
    nodes = list(ast.walk(ast.parse(file.read_text())))
    names = {
        node.value: ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
        for node in nodes
        if isinstance(node, (ast.Assign, ast.AnnAssign))
    }
    local_methods = methods_in(file.read_text())
    # A pattern in a table or an argument may be used with any method that the file calls on such a value.
    constants = {"re", *(name for name in names.values() if name.isupper())}
    indirect = {method for name in local_methods.keys() - constants for method in local_methods[name]} - {
        "split"
    } or {
        "search",
        "fullmatch",
    }
    for node in nodes:
        if not (isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute)):
            continue
        function = node.func.attr
        if ast.unparse(node.func.value) != "re" or function not in {"compile", *METHODS}:
            continue
        flags = [
            *node.args[FLAGS_AT.get(function, 2) :],
            *(k.value for k in node.keywords if k.arg == "flags"),
        ]
        name = names.get(node, "")
        methods = (local_methods if name.startswith("_") else methods_by_name).get(name) or indirect
        try:
            pattern = re.compile(_evaluate(node.args[0], file), _evaluate(flags[0], file) if flags else 0)
        except NameError:
            yield node.lineno, None, set()
            for pattern in _find_compiled_patterns(_module_globals(file)):
                if not any(pattern is value for value in _module_globals(file).values()):
                    yield node.lineno, pattern, indirect
        else:
            yield node.lineno, pattern, methods if function == "compile" else {function}


def methods_in(source: str) -> dict[str, set[str]]:
    """Which matching methods are called on each name."""
    methods = defaultdict(set)
    for name, method in re.findall(rf"(\b\w+|[])])\.({'|'.join(METHODS)})\b", source):
        methods[name].add(method)
    return methods


def test_control_plane_regexes_match_in_linear_time() -> None:
    sources = {file: file.read_text() for file in sorted(ROOT.rglob("*.py"))}
    assert not [file for file, text in sources.items() if re.search(r"(?m)^\s*(from re |import re as)", text)]
    calls = (line for text in sources.values() for line in text.splitlines() if "(" in line and "." in line)
    methods_by_name = methods_in("\n".join(line for line in calls if any(name in line for name in METHODS)))
    problems, count = [], 0
    for file in [file for file, text in sources.items() if re.search(r"(?m)^\s*import re$", text)]:
        relative_path = str(file.relative_to(ROOT))
        for line, pattern, methods in regex_uses_in_file(file, methods_by_name):
            count += 1
            if pattern is None and relative_path not in DYNAMIC:
                problems.append(f"{relative_path}:{line}: build this pattern at module level, or use RE2")
            for method in sorted(methods):
                text = pattern.pattern if isinstance(pattern.pattern, str) else pattern.pattern.decode()
                reviewed = any(relative_path == name and text.startswith(start) for name, start in REVIEWED)
                if (complexity := matching_time_growth(pattern, method)) != "linear" and not reviewed:
                    problems.append(
                        f"{relative_path}:{line}: {method} of {pattern.pattern!r} is {complexity}"
                    )
    assert count > 150
    assert not problems, "\n".join(problems)


def test_regex_stored_in_dict_is_analyzed_with_its_matching_method(tmp_path: Path) -> None:
    file = tmp_path / "names.py"
    file.write_text('import re\nNAMES = {"a": re.compile("a.*:$")}\nNAMES["a"].search("")\n')
    ((_, pattern, methods),) = regex_uses_in_file(file, {})
    assert [matching_time_growth(pattern, method) for method in methods] == ["polynomial"]


@pytest.mark.parametrize(
    ("pattern", "method", "expected"),
    [
        (r"(a+)+b", "match", "exponential"),
        (r"(?:\w|[^\x00-\x7f]){0,61}", "fullmatch", "exponential"),
        (r"(a|a)*b", "match", "exponential"),
        (r"(?:\d+\s*[a-z]+\s*|\d)+", "fullmatch", "exponential"),
        (r"(\w+\s?)*$", "match", "exponential"),
        (r"[0-9.]+[eE]*[-+]?[0-9]*\Z", "match", "polynomial"),
        (r"a*b*a*c", "match", "polynomial"),
        (r"\s+$", "search", "polynomial"),
        (r"json;(?=[^,]*g=x)", "search", "polynomial"),
        (r"\d+x", "findall", "polynomial"),
        (r"\d+x", "match", "linear"),
        (r"^\d+x", "search", "linear"),
        (r"\d+", "findall", "linear"),
        (r"(a+)+", "match", "linear"),
        (r"[0-9.]++[eE]*[-+]?[0-9]*\Z", "match", "linear"),
        (r"[a-z]([-a-z]*[a-z])?(\.[a-z]([-a-z]*[a-z])?)*", "fullmatch", "linear"),
    ],
)
def test_regex_backtracking_analysis_classifies_known_patterns(
    pattern: str, method: str, expected: str
) -> None:
    assert matching_time_growth(re.compile(pattern), method) == expected
