"""The manual documents every setting, command and exit code, and has no broken links."""

import fnmatch
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
import typer

from kubeforge import errors
from kubeforge.cli import entry, error_reporting, main
from kubeforge.commands import up
from kubeforge.config import schema
from kubeforge.inventory import load
from kubeforge.pki import desired_certificates
from scripts import cli_page, settings_page
from tests.e2e import cis
from tests.support import manual_names

ROOT = Path(__file__).parents[3]
_FENCED = re.compile(r"^```.*?^```|^    .*?$", re.DOTALL | re.MULTILINE)
_LINK = re.compile(r"\]\(([^)\s]+)\)")


def _pages() -> Iterator[Path]:
    for directory, directories, files in os.walk(ROOT):
        directories[:] = [
            name for name in directories if not name.startswith(".") and name not in ("build", "node_modules")
        ]
        yield from (Path(directory, name) for name in files if name.endswith(".md"))


def _anchors(page: Path) -> set[str]:
    """The anchors that GitHub generates from headings."""
    headings = re.findall(r"^#+ (.+)$", _FENCED.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def _broken_links(page: Path) -> Iterator[str]:
    for link in _LINK.findall(_FENCED.sub("", page.read_text())):
        if "://" in link:
            continue
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in _anchors(target)):
            yield f"{page.name}: {link}"


def test_all_links_between_pages_resolve_to_file_and_heading() -> None:
    assert [link for page in _pages() for link in _broken_links(page)] == []


def test_link_checker_detects_broken_links(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# One `word`, two\n[a](#one-word-two) [b](#three) [c](other.md)\n")
    assert list(_broken_links(page)) == ["page.md: #three", "page.md: other.md"]


def test_names_in_manual_exist_in_code() -> None:
    """Add another program's name to `manual_names.FOREIGN`."""
    pages = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs").glob("*.md")]
    assert [
        (page.name, name) for page in pages for name in manual_names.unknown_names(page.read_text())
    ] == []


@pytest.mark.parametrize(
    ("current", "outdated"),
    [
        ("`COMMANDS` in `cli/main.py`", "`VERBS` in `cli/main.py`"),
        ("`UNSUPPORTED_CONTROLLERS`", "`_WITHOUT_EFFECT`"),
        ("`bounded_cache()`", "`webhook_is_away()`"),
        ("`cli/main.py`", "`cli/missing.py`"),
        ("`kubeforge/state/`", "`kubeforge/missing/`"),
        ("`tests/tiers.py::tier_of`", "`tests/tiers.py::missing`"),
        ("`kubeforge.dev.launch.Options(nodes=3)`", "`kubeforge.dev.launch.Missing(nodes=3)`"),
        ("`kubeforge.state.encryption`", "`kubeforge.sealing`"),
        ("`upgrade.batch: 2`", "`upgrade.batches: 2`"),
    ],
)
def test_name_checker_detects_outdated_names(current: str, outdated: str) -> None:
    assert not list(manual_names.unknown_names(current))
    assert list(manual_names.unknown_names(outdated))


def test_links_lead_from_readme_to_every_docs_page() -> None:
    """The changelog does not count, because nobody looks for a topic there."""
    pending = [(ROOT / "README.md").resolve()]
    unreached = {page.resolve() for page in (ROOT / "CONTRIBUTING.md", *ROOT.glob("docs/*.md"))}
    for page in pending:
        linked = {
            (page.parent / link.partition("#")[0]).resolve() for link in _LINK.findall(page.read_text())
        }
        pending += linked & unreached
        unreached -= linked
    assert unreached == set()


def _setting_names(kind: type[msgspec.Struct], prefix: str = "") -> Iterator[str]:
    for field in msgspec.structs.fields(kind):
        if isinstance(field.type, type) and issubclass(field.type, msgspec.Struct):
            yield from _setting_names(field.type, f"{prefix}{field.name}.")
        else:
            yield prefix + field.name


def test_settings_page_is_up_to_date_with_schema() -> None:
    assert settings_page.PAGE.read_text() == settings_page.render(), "run: python -m scripts.settings_page"


def test_settings_page_lists_exactly_all_settings() -> None:
    tables = re.split(r"^## ", settings_page.PAGE.read_text(), flags=re.MULTILINE)[1:]
    documented = [
        name
        for table in tables
        if not table.startswith(("Each of", "A machine's", "Host variables"))
        for name in re.findall(r"^\| `([^`]+)` \|", table, re.MULTILINE)
    ]
    assert sorted(documented) == sorted(_setting_names(schema.ClusterSettings))


def test_cli_reference_is_up_to_date_with_help_texts() -> None:
    assert cli_page.PAGE.read_text() == cli_page.render(), "run: make docs"


def test_the_manual_builds_into_a_site_whose_search_finds_standard_terms(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "mkdocs", "build", "--site-dir", str(tmp_path)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    index = (tmp_path / "search/search_index.json").read_text()
    terms = (
        "CRD",
        "PVC",
        "PDB",
        "HPA",
        "HA",
        "dual-stack",
        "single-node",
        "mTLS",
        "permissions",
        "directory",
    )
    assert [term for term in terms if not re.search(rf"\b{term}\b", index)] == []
    assert "HANDSHAKE_SECONDS" not in (tmp_path / "limits.html").read_text()
    links = set(re.findall(r'href="([^":#]+)["#]', (tmp_path / "index.html").read_text()))
    assert links and [link for link in links if not (tmp_path / link).is_file()] == [], "must open from disk"


def test_every_kubeforge_metric_is_documented() -> None:
    sources = "".join(path.read_text() for path in (ROOT / "control_plane").rglob("*.py"))
    names = re.findall(r'(?:Counter|Gauge|Histogram)\(\s*"(kubeforge_\w+)"', sources)
    page = (ROOT / "docs/metrics.md").read_text()
    assert names and [name for name in names if f"`{name}" not in page] == []


_COMMAND = re.compile(
    r"^(?:    |\$ )(?:sudo )?(kubeforge .+)$|`(kubeforge [^`]+)`|\$\((kubeforge [^)]+)\)", re.MULTILINE
)


def _documented_commands() -> Iterator[tuple[str, bool]]:
    """Every command in the manual, and whether it is a full command line instead of a mention."""
    for page in (ROOT / "README.md", *(ROOT / "docs").glob("*.md")):
        for block, mention, inline in _COMMAND.findall(page.read_text()):
            text = re.split(r" [>|&#]|;", block or mention or inline)[0]
            yield " ".join(text.split()), not mention


def _stub_command_callbacks(command: Any) -> Any:
    """The same CLI, changed to do nothing after parsing its arguments."""
    command.callback = lambda **_: None
    for subcommand in getattr(command, "commands", {}).values():
        _stub_command_callbacks(subcommand)
    return command


def test_cli_accepts_every_command_in_manual(capsys: pytest.CaptureFixture[str]) -> None:
    program = _stub_command_callbacks(typer.main.get_command(main.build_app()))
    for command, is_complete in dict.fromkeys(_documented_commands()):
        arguments = shlex.split(command)[1:]
        # Who mentions a verb may leave out what it is about.
        codes = [
            error_reporting.run(program, attempt)
            for attempt in (arguments, [*arguments, "x"])[: 1 if is_complete else 2]
        ]
        assert 0 in codes, f"{command}: {capsys.readouterr().err}"


def test_architecture_page_lists_stages_in_pipeline_order() -> None:
    text = (ROOT / "docs/architecture.md").read_text()
    table = text[text.index("| stage | what it does |") :].split("\n\n", 1)[0]
    assert re.findall(r"^\| `(\w+)` \|", table, re.MULTILINE) == [stage.name for stage in up.STEPS]


def test_every_exit_code_is_documented() -> None:
    code = re.compile(r"^\| (\d+) \|", re.MULTILINE)
    assert code.findall((ROOT / "docs/troubleshooting.md").read_text()) == code.findall(errors.__doc__ or "")


def _cis_checks() -> set[str]:
    """All checks in the CIS Benchmark 1.12."""
    sections = {"1.1": 21, "1.2": 30, "1.3": 7, "1.4": 2, "2": 7, "3.1": 3, "3.2": 2, "4.1": 10, "4.2": 14}
    sections |= {"4.3": 1, "5.1": 13, "5.2": 12, "5.3": 2, "5.4": 2, "5.5": 1, "5.6": 4}
    return {f"{section}.{number}" for section, last in sections.items() for number in range(1, last + 1)}


def test_every_cis_check_is_evaluated_or_explained() -> None:
    text = (ROOT / "docs/hardening.md").read_text()
    table = text[text.index("| checks | why |") :].splitlines()[2:]
    explained: list[str] = []
    for item in ", ".join(line.split(" | ")[0].strip("| ") for line in table).split(", "):
        first, _, last = item.partition("-")
        section, _, start = first.rpartition(".")
        end = (last or first).rpartition(".")[2]
        explained += [f"{section}.{number}" for number in range(int(start), int(end) + 1)]
    evaluated = [*cis.FLAGS, *cis.SETTINGS, *cis.FILES]
    assert sorted(explained + evaluated) == sorted(_cis_checks())


def test_security_page_documents_every_key_that_machines_get(tmp_path: Path) -> None:
    text = (ROOT / "inventories/local.yml").read_text()
    logs = "logs: {store: loki, url: 'http://192.0.2.1', pod_labels: [app]}"
    (tmp_path / "i.yml").write_text(text.replace("provider: local", f"provider: local\n      {logs}"))
    inventory = load.load(tmp_path / "i.yml")
    machine_files = [desired_certificates.machine_files(inventory, machine) for machine in inventory.machines]
    keys = {f"pki/{name}" for files in machine_files for name in files.shared if name.endswith(".key")}
    keys |= {f"pki/{leaf.path}.key" for files in machine_files for leaf in files.leaves}
    keys |= {kubeconfig.path for files in machine_files for kubeconfig in files.kubeconfigs}
    page = (ROOT / "docs/threat-model.md").read_text()
    table = page.partition("## Keys and their permissions")[2].partition("\n## ")[0]
    names = re.findall(r"`([^`]+)`", "".join(re.findall(r"^\| (`.*?) \|", table, re.MULTILINE)))
    assert {key for key in keys if not any(fnmatch.fnmatch(key, name) for name in names)} == set()


def _command_lines(command: Any, *names: str) -> Iterator[list[str]]:
    yield list(names)
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from _command_lines(subcommand, *names, name)


def test_no_help_text_shows_a_python_type(capsys: pytest.CaptureFixture[str]) -> None:
    program = typer.main.get_command(main.build_app())
    for arguments in _command_lines(program):
        assert error_reporting.run(program, [*arguments, "--help"]) == 0
    assert error_reporting.run(entry._load_app(["dev"]), ["dev", "--help"]) == 0
    text = capsys.readouterr().out
    assert "ssh [OPTIONS] MACHINE [COMMAND]...\n" in text
    assert re.findall(r".*<(?:str|int|float|path|file|directory|list|datetime)\b.*", text) == []


def test_examples_name_tests_that_exist() -> None:
    comments = [
        text for page in _pages() for text in re.findall(r"<!-- Run by (.*?)-->", page.read_text(), re.S)
    ]
    files = {file for text in comments for file in re.findall(r"tests/[\w/]+\.py", text)}
    assert files and [file for file in files if not (ROOT / file).exists()] == []
