"""Coverage of upstream's suite. ``python -m tests.conformance.coverage`` regenerates README.md.

``suite.txt`` lists the test names without bracketed tags other than the SIG. The reason why a test is missing
may follow `` # ``. Source: k8s.io/kubernetes/test/conformance/testdata/conformance.yaml of 1.37.
"""

import re
import sys
from collections import Counter
from pathlib import Path

import pytest

FOLDER = Path(__file__).parent
MARK = "<!-- by coverage.py -->\n"


def upstream_test_names() -> dict[str, str]:
    """Maps each upstream test name to the reason why it is missing here, if any."""
    lines = (FOLDER / "suite.txt").read_text().splitlines()
    return {name: reason for name, _, reason in (line.partition(" # ") for line in lines)}


def strip_tags(name: str) -> str:
    """The name without tags such as [Conformance]."""
    return " ".join(re.sub(r"(?<!^)\[[^\]]*\]", "", name).split())


class Collector:
    """A pytest plugin that records the upstream names of the tests."""

    def __init__(self) -> None:
        self.names: set[str] = set()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        markers = (marker for item in session.items for marker in item.iter_markers("conformance"))
        self.names = {strip_tags(name) for marker in markers for name in marker.args}


def report(names: dict[str, str], covered: set[str]) -> str:
    """A table by sig and a list of what is missing, in Markdown."""

    def by_sig(selected: set[str]) -> Counter[str]:
        return Counter(name[1:].split("]")[0] for name in selected)

    covered_by_sig = by_sig(covered)
    rows = [
        f"| {sig} | {covered_by_sig[sig]} | {count} |" for sig, count in sorted(by_sig(set(names)).items())
    ]
    total = f"| all | {len(covered)} | {len(names)} |"
    missing = [
        f"- {name}: {reason or 'not yet written'}" for name, reason in names.items() if name not in covered
    ]
    table = ["| sig | here | upstream |", "| --- | --- | --- |", *rows, total]
    return "\n".join([*table, "", "Not here:", "", *missing]) + "\n"


def main() -> int:
    collector = Collector()
    if code := pytest.main(["--collect-only", "-qq", "--no-header", str(FOLDER)], [collector]):
        return int(code)
    names = upstream_test_names()
    if unknown := collector.names - set(names):
        print("Not in suite.txt:", *sorted(unknown), sep="\n  ")
        return 1
    readme = FOLDER / "README.md"
    text, _, _ = readme.read_text().partition(MARK)
    readme.write_text(text + MARK + "\n" + report(names, collector.names))
    print(f"{len(collector.names)} of {len(names)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
