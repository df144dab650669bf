"""The text of a rehearsal's report, and the packages that a rehearsal needs."""

import tomllib

from packaging.requirements import Requirement

from control_plane.lib.rehearsal_protocol import Finding, Report
from kubeforge.rehearsal import report, runner
from scripts import lock


def test_report_truncates_long_lists_and_escapes_control_characters():
    names = tuple(f"Pod ns/{number}" for number in range(60))
    findings = (
        Finding("change", "would be updated", ("Role \x1b[2J", *names)),
        Finding("destructive", "x", names),
    )
    lines = report.format_report(Report(objects=1000, pods=60, findings=findings))
    assert lines[:4] == [
        "The rehearsal with 1,000 objects, including 60 pods, found destructive changes.",
        "Destructive:",
        "  x:",
        "    Pod ns/0",
    ]
    assert "    and 10 more" in lines
    assert "  would be updated: Role \\x1b[2J, Pod ns/0 and 59 more" in lines


def test_default_install_includes_control_plane_dependencies():
    def dependencies(path):
        project = tomllib.loads((lock.ROOT / path).read_text())["project"]
        return {Requirement(line).name for line in project["dependencies"]}

    required = dependencies("packages/dev/pyproject.toml") | set(runner.PACKAGES.values())
    assert required <= dependencies("pyproject.toml")
