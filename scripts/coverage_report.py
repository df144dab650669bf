"""Combines the data of `make coverage`, prints the line coverage of each package, and writes the HTML report.

coverage.py's own table has a row for each of more than a thousand files.
"""

import collections
from collections.abc import Iterable, Iterator
from pathlib import Path

import coverage

ROOT = Path(__file__).resolve().parents[1]


def format_coverage_table(files: Iterable[tuple[Path, int, int]]) -> Iterator[str]:
    """Format each file's numbers of statements and of missed statements as one row for each directory."""
    statements: collections.Counter[str] = collections.Counter()
    missed: collections.Counter[str] = collections.Counter()
    for path, statement_count, missed_count in files:
        statements[str(path.parent)] += statement_count
        missed[str(path.parent)] += missed_count
    rows = [(package, count, missed[package]) for package, count in sorted(statements.items()) if count]
    yield "covered  statements  missed  package"
    for package, count, missed_count in [*rows, ("total", statements.total(), missed.total())]:
        yield f"{1 - missed_count / count:7.1%}  {count:10}  {missed_count:6}  {package}"


def main() -> None:
    measurement = coverage.Coverage()
    measurement.load()
    measurement.combine()
    measurement.save()
    # Code that is compiled from a string can carry a file name that is no source file.
    sources = [path for path in measurement.get_data().measured_files() if Path(path).is_file()]
    analyses = map(measurement.analysis2, sources)
    files = [
        (Path(path).relative_to(ROOT), len(statements), len(missed))
        for path, statements, _, missed, _ in analyses
    ]
    print("\n".join(format_coverage_table(files)))
    measurement.html_report(sources)
    print(f"Details: {measurement.get_option('html:directory')}/index.html")


if __name__ == "__main__":
    main()
