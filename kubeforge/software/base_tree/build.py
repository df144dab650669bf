"""Builds the base tree from Debian's packages. Its programs run only from the directory named after them.

`bin/` has the programs, `lib/` the libraries with glibc's loader, and `share/doc/` the licenses.
nft and iptables are in `libexec/`, and get links in `bin/` only on a machine that needs them.
"""

import fnmatch
import gzip
import json
import re
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from control_plane.lib.tls import trust
from kubeforge import errors
from kubeforge.software.base_tree import contents, debian_archive, debs

ARCHIVE, UNPACKER = "tree.tar.gz", "busybox"
PACKAGES = (
    *contents.PROGRAMS,
    *contents.LIBRARIES,
    f"libpython{contents.PYTHON_VERSION}-stdlib",
    "busybox-static",
)
"""With the libraries that they depend on, these are all that a build needs."""
_PYTHON = f"python{contents.PYTHON_VERSION}"
_KEEPALIVED_OPTIONS = "/etc/keepalived/keepalived.config-opts"
_UNPACKED = ("./usr/bin/", "./usr/sbin/", "./usr/lib/", f".{_KEEPALIVED_OPTIONS}")
_IPTABLES = tuple(
    f"{name}{suffix}" for name in ("iptables", "ip6tables") for suffix in ("", "-save", "-restore")
)
_IPTABLES_SCRIPT = (
    '#!/bin/sh\nXTABLES_LIBDIR={tree}/lib/xtables exec {tree}/libexec/xtables-nft-multi {name} "$@"\n'
)
_CAPITALS_MARK = "^"
"""Part of some names on the admin host, but not in the archive."""
_SITE_CUSTOMIZATION = """# Debian's OpenSSL looks for CAs in a directory that only Debian has.
import os

if not os.path.isdir("/usr/lib/ssl/certs"):
    for path in {paths!r}:
        if os.path.exists(path):
            os.environ.setdefault("SSL_CERT_FILE", path)
            break
"""


def _mark_capitals(name: str) -> str:
    """iptables has both libxt_MARK.so and libxt_mark.so, which would be one file on macOS."""
    return re.sub(r"(?<=t_)(?=[A-Z]+\.so$)", _CAPITALS_MARK, name)


def unpack(archive: debian_archive.Archive, packages: Iterable[debian_archive.Package], root: Path) -> None:
    """Unpack programs, libraries and licenses. Links to other directories are left out."""
    for package in packages:
        with debs.open_files(archive.download(package)) as files:
            for member in files:
                path = root / _mark_capitals(member.name)
                is_license = fnmatch.fnmatch(member.name, "./usr/share/doc/*/copyright")
                if ".." in path.parts or not (is_license or member.name.startswith(_UNPACKED)):
                    continue
                if member.issym() and "/" not in member.linkname and member.linkname != "..":
                    path.parent.mkdir(parents=True, exist_ok=True)
                    path.unlink(missing_ok=True)
                    path.symlink_to(_mark_capitals(member.linkname))
                elif member.isfile() and (source := files.extractfile(member)):
                    path.parent.mkdir(parents=True, exist_ok=True)
                    path.write_bytes(source.read())
                    path.chmod(0o755 if member.mode & 0o100 else 0o644)


def _library_directory(root: Path) -> Path:
    return next(root.glob("usr/lib/*-linux-gnu"))


def _loader(root: Path) -> Path:
    return next(_library_directory(root).glob("ld-linux*"))


def patchelf_command(root: Path) -> tuple[str, ...]:
    """Return the command for the patchelf that was unpacked into `root`, with its own libraries."""
    libraries = str(_library_directory(root))
    return (str(_loader(root)), "--library-path", libraries, str(root / "usr/bin/patchelf"))


def _run(command: Sequence[str], *arguments: str | Path) -> str:
    try:
        return subprocess.run([*command, *arguments], capture_output=True, text=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        raise errors.BundleError(
            f"patchelf failed: {getattr(error, 'stderr', '') or error}".strip(),
            hint="check that the cache directory has free space, and allows programs to run",
        ) from error


def _copy(source: Path, target: Path) -> Path:
    target.parent.mkdir(parents=True, exist_ok=True)
    return Path(shutil.copy(source, target))


def _copy_programs(root: Path, tree: Path) -> Iterator[Path]:
    for name in (name for names in contents.PROGRAMS.values() for name in names):
        source = next(path for path in (root / "usr/bin" / name, root / "usr/sbin" / name) if path.is_file())
        yield _copy(source, tree / ("libexec" if name in ("nft", "xtables-nft-multi") else "bin") / name)


def _copy_libraries(root: Path, tree: Path, users: Iterable[Path], patchelf: Sequence[str]) -> None:
    """Copy only what is loaded. The packages also depend on much else, such as Perl's modules."""
    pending = [*contents.LIBRARIES.values(), *contents.PRELOADED, _loader(root).name]
    pending += _run(patchelf, "--print-needed", *users).split()
    while pending:
        if not (target := tree / "lib" / pending.pop()).exists():
            _copy(_library_directory(root) / target.name, target)
            pending += _run(patchelf, "--print-needed", target).split()
            # A library's own search path would turn off the program's.
            if _run(patchelf, "--print-rpath", target).strip():
                _run(patchelf, "--remove-rpath", target)


def _write_script(path: Path, text: str) -> None:
    path.write_text(text)
    path.chmod(0o755)


def _move_keepalived_options(root: Path, tree: Path, location: str) -> None:
    """Debian's keepalived does not start without this file, and has no flag for its path."""
    old, new = f"{_KEEPALIVED_OPTIONS}\0".encode(), f"{location}/opts\0".encode()
    assert len(new) <= len(old)
    program = tree / "bin/keepalived"
    if old in (content := program.read_bytes()):
        _copy(root / _KEEPALIVED_OPTIONS[1:], tree / "opts")
        program.write_bytes(content.replace(old, new.ljust(len(old), b"\0")))


def _assemble(root: Path, tree: Path, location: str, patchelf: Sequence[str]) -> None:
    programs = list(_copy_programs(root, tree))
    unused = shutil.ignore_patterns(*contents.UNUSED_PYTHON)
    shutil.copytree(root / "usr/lib" / _PYTHON, tree / "lib" / _PYTHON, symlinks=True, ignore=unused)
    shutil.copytree(_library_directory(root) / "xtables", tree / "lib/xtables", symlinks=True)
    shutil.copytree(root / "usr/share/doc", tree / "share/doc", symlinks=True)
    _copy_libraries(root, tree, [*programs, *sorted(tree.glob("lib/**/*.so"))], patchelf)
    for library in contents.PRELOADED:
        _run(patchelf, "--add-needed", library, tree / "bin" / _PYTHON)
    # Unlike RUNPATH, RPATH also applies to everything that the program loads.
    _run(patchelf, "--force-rpath", "--set-rpath", f"{location}/lib", *programs)
    _run(patchelf, "--set-interpreter", f"{location}/lib/{_loader(root).name}", *programs)
    _move_keepalived_options(root, tree, location)
    # Only an absolute link lets Python find its library when it is started as /opt/kubeforge/bin/python3.
    (tree / "bin/python3").symlink_to(f"{location}/bin/{_PYTHON}")
    for name in _IPTABLES:
        _write_script(tree / "libexec" / name, _IPTABLES_SCRIPT.format(tree=location, name=name))
    (tree / "lib" / _PYTHON / "sitecustomize.py").write_text(
        _SITE_CUSTOMIZATION.format(paths=trust.SYSTEM_BUNDLES)
    )
    files = (path for path in sorted(tree.rglob("*")) if path.is_file())
    sizes = {str(path.relative_to(tree)).replace(_CAPITALS_MARK, ""): path.stat().st_size for path in files}
    (tree / "sizes.json").write_text(json.dumps(sizes))


def _normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.name = member.name.replace(_CAPITALS_MARK, "")
    member.linkname = member.linkname.replace(_CAPITALS_MARK, "")
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    member.mode = 0o755 if member.mode & 0o100 else 0o644
    return member


def build(
    archive: debian_archive.Archive,
    packages: Iterable[debian_archive.Package],
    location: str,
    patchelf: Sequence[str],
    output: Path,
) -> None:
    """Write the tree for the directory `location`, and the static program that unpacks it, to `output`."""
    with tempfile.TemporaryDirectory(dir=output) as name:
        root, tree = Path(name, "root"), Path(name, "tree")
        unpack(archive, packages, root)
        _assemble(root, tree, location, patchelf)
        _copy(root / "usr/bin/busybox", output / UNPACKER)
        with (
            gzip.GzipFile(output / ARCHIVE, "wb", compresslevel=4, mtime=0) as compressed,
            tarfile.open(fileobj=compressed, mode="w", format=tarfile.GNU_FORMAT) as packed,
        ):
            packed.add(tree, ".", filter=_normalize)
