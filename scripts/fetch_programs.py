"""Unpacks the HAProxy, keepalived and nft of Debian and Ubuntu releases, so that they run on this computer.

    python -m scripts.fetch_programs CACHE_DIR RELEASE...     for example jammy trixie, or all

It needs root. With `CACHE_DIR/programs/RELEASE/bin` first on the PATH, tests use that release's programs,
each with the release's own C library and other libraries. Delete a release's directory to update it.
"""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from kubeforge.providers.local import host, image
from kubeforge.software import apt_sources

#: The package of each program.
PACKAGES = {"haproxy": "haproxy", "keepalived": "keepalived", "nft": "nftables"}
_BUILD_OPTIONS = "etc/keepalived/keepalived.config-opts"


def unpack(release: str, root: Path) -> None:
    """Unpacks the packages and their dependencies, verified with the distribution's keys."""
    host.prepare(lambda _, step: print(step), release)
    options = [
        "--quiet",
        "--variant=extract",
        f"--keyring={apt_sources.RELEASES[release].distribution.keyring_path}",
        '--aptopt=Acquire::Languages "none"',
        f"--include={','.join(PACKAGES.values())}",
    ]
    if proxy := image.apt_proxy():
        options.append(f'--aptopt=Acquire::http::Proxy "{proxy}"')
    lines = [f"deb {source.uri} {source.suite} main" for source in apt_sources.release_sources(release)]
    subprocess.run(["mmdebstrap", *options, release, str(root), *lines], check=True)


def _redirect_build_options(root: Path) -> str:
    """Makes keepalived read its build options from a file descriptor, and returns the shell's redirection.

    Version 2.3 does not start without that file, whose path below /etc is compiled in.
    """
    if not (root / _BUILD_OPTIONS).exists():
        return ""
    program, path = root / "usr/sbin/keepalived", f"/{_BUILD_OPTIONS}".encode()
    program.write_bytes(program.read_bytes().replace(path, b"/proc/self/fd/9".ljust(len(path), b"\0")))
    return f" 9<{shlex.quote(str(root / _BUILD_OPTIONS))}"


def write_launchers(root: Path, directory: Path) -> None:
    """Writes a script for each program, which starts it through the release's dynamic loader."""
    # The links to the loader are absolute, and would lead to this computer's.
    loader = next(path for path in root.glob("**/*-linux-gnu/ld-linux-*") if not path.is_symlink())
    libraries = ":".join(map(str, (loader.parent, *root.glob("usr/lib/*-linux-gnu"))))
    for name in ("bin", "loaders"):
        (directory / name).mkdir()
    for program in PACKAGES:
        # A process is named after the file that was executed, and keepalived looks for HAProxy by name.
        named_loader, launcher = directory / "loaders" / program, directory / "bin" / program
        named_loader.hardlink_to(loader)
        # HAProxy reloads by executing its first argument.
        words = (named_loader, "--library-path", libraries, "--argv0", launcher, root / "usr/sbin" / program)
        redirection = _redirect_build_options(root) if program == "keepalived" else ""
        launcher.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, words))} "$@"{redirection}\n')
        launcher.chmod(0o755)


def main() -> None:
    for release in apt_sources.RELEASES if sys.argv[2:] == ["all"] else sys.argv[2:]:
        directory = Path(sys.argv[1]).resolve() / "programs" / release
        if (directory / "complete").exists():
            continue
        if directory.exists():
            shutil.rmtree(directory)
        directory.mkdir(parents=True)
        unpack(release, directory / "root")
        write_launchers(directory / "root", directory)
        (directory / "complete").touch()
        print(directory / "bin")


if __name__ == "__main__":
    main()
