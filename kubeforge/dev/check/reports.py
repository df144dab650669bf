"""Formats a report as text, JSON, JUnit XML or SARIF. No I/O.

Source: docs.oasis-open.org/sarif/sarif/v2.1.0, github.com/testmoapp/junitxml.
"""

import re
from collections.abc import Callable
from pathlib import PurePath
from xml.etree import ElementTree

import msgspec

from control_plane import KUBERNETES_VERSION, __version__
from kubeforge.dev.check.model import Finding, Format, Report

_SARIF = "https://json.schemastore.org/sarif-2.1.0.json"
_RULES = {
    "forbidden": "Admission rejects the object",
    "invalid": "A value is not valid",
    "pod-security": "Pods violate the namespace's Pod Security level",
    "source": "A file cannot be read or rendered",
    "syntax": "A file is not YAML or JSON, or contains no manifest",
    "type": "A value has the wrong type",
    "unknown-field": "The kind has no such field",
    "unknown-kind": "The API has no such kind in this version",
    "warning": "The API server warns",
}
#: Characters that XML forbids.
_CONTROL = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")


def write(report: Report, form: Format) -> str:
    """Return the report in this form, with a line break at its end."""
    return _WRITERS[form](report)


def _format_text(report: Report) -> str:
    lines = [
        f"{finding.path}:{finding.line}: {finding.severity}: "
        f"{finding.object + ': ' if finding.object else ''}"
        f"{' '.join(finding.message.split())}"
        for finding in report.findings
    ]
    warnings = len(report.findings) - report.error_count
    objects = f"{len(report.objects)} object{'s' * (len(report.objects) != 1)}"
    summary = (
        f"{report.error_count} error{'s' * (report.error_count != 1)}, "
        f"{warnings} warning{'s' * (warnings != 1)}"
    )
    lines.append(
        f"{objects} checked against Kubernetes {KUBERNETES_VERSION} in {report.seconds:.1f} s: {summary}"
    )
    return "\n".join(lines) + "\n"


def _format_json(report: Report) -> str:
    return (
        msgspec.json.format(
            msgspec.json.encode(
                {
                    "kubernetes": KUBERNETES_VERSION,
                    "objects": len(report.objects),
                    "errors": report.error_count,
                    "warnings": len(report.findings) - report.error_count,
                    "findings": report.findings,
                }
            ),
            indent=2,
        ).decode()
        + "\n"
    )


def _format_junit(report: Report) -> str:
    """Write a suite for each file, with a case for each object and one for file-level findings."""
    by_case: dict[tuple[str, str], list[Finding]] = {case: [] for case in report.objects}
    for finding in report.findings:
        by_case.setdefault((finding.path, finding.object), []).append(finding)
    root = ElementTree.Element("testsuites", name="kubeforge dev --check", time=f"{report.seconds:.3f}")
    suites: dict[str, ElementTree.Element] = {}
    for (path, name), findings in by_case.items():
        suite = suites.get(path)
        if suite is None:
            suite = suites[path] = ElementTree.SubElement(root, "testsuite", name=path)
        case = ElementTree.SubElement(suite, "testcase", classname=path, name=name or "file", file=path)
        errors = [_format_finding_line(finding) for finding in findings if finding.severity == "error"]
        if errors:
            ElementTree.SubElement(case, "failure", message=errors[0]).text = "\n".join(errors)
        warnings = [_format_finding_line(finding) for finding in findings if finding.severity == "warning"]
        if warnings:
            ElementTree.SubElement(case, "system-out").text = "\n".join(warnings)
    for element in (*suites.values(), root):
        element.set("tests", str(len(element.findall(".//testcase"))))
        element.set("failures", str(len(element.findall(".//failure"))))
    ElementTree.indent(root)
    return '<?xml version="1.0" encoding="UTF-8"?>\n' + ElementTree.tostring(root, encoding="unicode") + "\n"


def _format_finding_line(finding: Finding) -> str:
    return _CONTROL.sub("\ufffd", f"{finding.path}:{finding.line}: {finding.message}")


def _format_sarif(report: Report) -> str:
    rules = sorted({finding.rule for finding in report.findings})
    results = [
        {
            "ruleId": finding.rule,
            "level": finding.severity,
            "message": {
                "text": f"{finding.object}: {finding.message}" if finding.object else finding.message
            },
            "locations": [
                {
                    "physicalLocation": {
                        "artifactLocation": {"uri": PurePath(finding.path).as_posix()},
                        "region": {"startLine": finding.line},
                    }
                }
            ],
        }
        for finding in report.findings
    ]
    rule_descriptors = [{"id": rule, "shortDescription": {"text": _RULES.get(rule, rule)}} for rule in rules]
    driver = {"name": "kubeforge", "version": __version__, "rules": rule_descriptors}
    document = {
        "$schema": _SARIF,
        "version": "2.1.0",
        "runs": [{"tool": {"driver": driver}, "results": results}],
    }
    return msgspec.json.format(msgspec.json.encode(document), indent=2).decode() + "\n"


_WRITERS: dict[Format, Callable[[Report], str]] = {
    Format.TEXT: _format_text,
    Format.JSON: _format_json,
    Format.JUNIT: _format_junit,
    Format.SARIF: _format_sarif,
}
