"""Builds all files of a release in dist/, replacing what is there. `make release` runs it.

If the environment variable TAG is set, it must be the version's tag. The files are built from an export of
the last commit, so files that git ignores, such as a cluster's keys, cannot get into them.
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from kubeforge import __version__
from kubeforge.config import providers
from kubeforge.software.bundle import python_dependencies

ROOT = Path(__file__).resolve().parents[1]


def release_blockers(root: Path, version: str, tag: str) -> list[str]:
    """Return the reasons why the checkout at `root` cannot be released as `version`."""
    reasons = []
    status = ["git", "status", "--porcelain", "--untracked-files=normal"]
    if changes := subprocess.check_output(status, cwd=root, text=True).rstrip():
        reasons.append(f"The checkout has uncommitted changes. Commit or remove them:\n{changes}")
    headings = re.findall(r"^## (\S+)", (root / "CHANGELOG.md").read_text(), re.MULTILINE)
    if version not in headings:
        reasons.append(
            f'CHANGELOG.md has no heading "## {version}". Rename "## Unreleased" to it, and commit.'
        )
    elif headings[0] != version:
        reasons.append(
            f'CHANGELOG.md has the section "{headings[0]}" above version {version}. Set the new version in '
            "control_plane/__init__.py, make it the first heading of CHANGELOG.md, and commit."
        )
    if tag and tag != f"v{version}":
        reasons.append(
            f"The tag is {tag}, but control_plane/__init__.py has version {version}, whose tag is v{version}."
        )
    return reasons


def _run_command(*command: str | Path, cwd: Path) -> None:
    subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, check=True)


def _run_uv(*arguments: str | Path, cwd: Path) -> None:
    _run_command(python_dependencies.find_uv(), "--quiet", *arguments, cwd=cwd)


def build_packages(source: Path, output: Path) -> None:
    """Build the sdist and both wheels. The main wheel is built from the sdist, which tests the sdist."""
    options = ("--python", sys.executable, "--no-create-gitignore", "--out-dir", output)
    _run_uv("build", *options, cwd=source)
    # kubeforge-dev takes its files from outside its directory, so it has no sdist.
    _run_uv("build", "--wheel", *options, "packages/dev", cwd=source)


def build_collection(source: Path, output: Path) -> None:
    _run_command(sys.executable, "-m", "scripts.collection", output, cwd=source)


def build_manual(source: Path, output: Path) -> None:
    name = f"kubeforge-manual-{__version__}"
    _run_command(
        sys.executable, "-m", "mkdocs", "build", "--quiet", "--site-dir", f"build/{name}", cwd=source
    )
    shutil.make_archive(str(output / name), "gztar", root_dir=source / "build", base_dir=name)


def merge_requirements(*lock_files: str) -> str:
    """Return the entries of several lock files, with their hashes and without duplicates."""
    lines = "\n".join(lock_files).replace("\\\n", " ").splitlines()
    return "\n".join(sorted({line for line in lines if line and not line.startswith("#")})) + "\n"


def build_sbom(source: Path, output: Path) -> None:
    """Write a CycloneDX SBOM of the Python packages for the admin host and the nodes, with all extras."""
    requirements, project = source / "sbom-requirements.txt", source / "sbom-project.toml"
    locks = (source / f"requirements/{name}.txt" for name in ("node", "operator", *providers.CLOUDS))
    requirements.write_text(merge_requirements(*map(Path.read_text, locks)))
    # The tool cannot read a dynamic version.
    pyproject = (source / "pyproject.toml").read_text()
    project.write_text(pyproject.replace('dynamic = ["version"]', f'version = "{__version__}"'))
    tool = ("--constraints", "scripts/constraints.txt", "--from", "cyclonedx-bom", "cyclonedx-py")
    sbom = output / f"kubeforge-{__version__}.cdx.json"
    options = ("--pyproject", project, "--output-reproducible", "--output-file", sbom)
    _run_uv(
        "tool", "run", "--python", sys.executable, *tool, "requirements", *options, requirements, cwd=source
    )


def write_checksums(directory: Path) -> None:
    """Write SHA256SUMS in the format of `sha256sum`."""
    paths = sorted(directory.iterdir())
    lines = [f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in paths]
    (directory / "SHA256SUMS").write_text("".join(lines))


def main() -> None:
    if reasons := release_blockers(ROOT, __version__, os.environ.get("TAG", "")):
        sys.exit("\n".join([f"Cannot release {__version__}.", *reasons]))
    dist = ROOT / "dist"
    with tempfile.TemporaryDirectory() as directory:
        source, output = Path(directory, "source"), Path(directory, "dist")
        output.mkdir()
        _run_command("git", "checkout-index", "--all", f"--prefix={source}/", cwd=ROOT)
        for build in (build_packages, build_collection, build_manual, build_sbom):
            build(source, output)
        write_checksums(output)
        if dist.exists():
            shutil.rmtree(dist)
        shutil.move(output, dist)
    print((dist / "SHA256SUMS").read_text(), end="")


if __name__ == "__main__":
    main()
