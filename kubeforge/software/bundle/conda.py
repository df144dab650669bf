"""Unpacks CPython from conda-forge's packages: `python conda.py DIRECTORY PLACE PACKAGE...`.

Their programs have a placeholder for the directory that they are installed in. Left as it is, OpenSSL would
read its configuration from a path that may belong to any user.

Source: conda's package specification (the .conda format, and info/paths.json).
"""

import compileall
import json
import py_compile
import re
import sys
import tarfile
import zipfile
from collections.abc import Mapping
from pathlib import Path

_WANTED = re.compile(r"bin/python3(\.\d+)?$|lib/[^/]+\.so[.\d]*$|lib/ossl-modules/|lib/python3\.\d+/")
_UNWANTED = re.compile(
    r"/__pycache__/|lib/python3\.\d+/(config-|idlelib/|site-packages/|test/|tkinter/|turtle"
    r"|lib-dynload/(_test|_tkinter|_ctypes_test|_?xx))"
)


def unpack(packages: Mapping[str, Path], directory: Path, prefix: str) -> None:
    """Write the interpreter, its libraries and their licenses to `directory`, for use at `prefix`.

    `packages` has each file by its original name.
    """
    for name, package in packages.items():
        stem, placeholders = name.removesuffix(".conda"), {}
        with zipfile.ZipFile(package) as outer:
            with tarfile.open(fileobj=outer.open(f"info-{stem}.tar.zst"), mode="r|zst") as info:
                for member in info:
                    if member.name == "info/paths.json" and (file := info.extractfile(member)):
                        paths = json.load(file)["paths"]
                        placeholders = {path["_path"]: path for path in paths if "prefix_placeholder" in path}
                    elif member.name.startswith("info/licenses/"):
                        info.extract(member, directory / "licenses" / stem, filter="data")
            with tarfile.open(fileobj=outer.open(f"pkg-{stem}.tar.zst"), mode="r|zst") as files:
                for member in files:
                    if _WANTED.match(member.name) and not _UNWANTED.search(member.name):
                        files.extract(member, directory, filter="data")
                        if member.isfile() and (entry := placeholders.get(member.name)):
                            _set_prefix(directory / member.name, entry, prefix.encode())


def _set_prefix(path: Path, entry: dict[str, str], prefix: bytes) -> None:
    placeholder, content = entry["prefix_placeholder"].encode(), path.read_bytes()
    if entry["file_mode"] == "text":
        path.write_bytes(content.replace(placeholder, prefix))
        return
    if len(prefix) > len(placeholder):
        raise ValueError(f"Python's directory may have at most {len(placeholder)} bytes")

    def keep_length(string: re.Match[bytes]) -> bytes:
        return string[0].replace(placeholder, prefix).ljust(len(string[0]), b"\0")

    path.write_bytes(re.sub(re.escape(placeholder) + rb"[^\0]*", keep_length, content))


def unpack_for_admin_host(packages: Mapping[str, Path], directory: Path, prefix: str) -> None:
    """Like `unpack`, with bytecode and links to the system's CAs. On machines, the role adds the links."""
    unpack(packages, directory, prefix)
    (directory / "ssl").mkdir()
    # The file is for RHEL and its relatives, and the directory for the other distributions.
    (directory / "ssl/cert.pem").symlink_to("/etc/pki/tls/certs/ca-bundle.crt")
    (directory / "ssl/certs").symlink_to("/etc/ssl/certs")
    (directory / "share").symlink_to("/usr/share")
    mode = py_compile.PycInvalidationMode.UNCHECKED_HASH
    compileall.compile_dir(directory / "lib", ddir=f"{prefix}/lib", quiet=2, invalidation_mode=mode)


if __name__ == "__main__":
    unpack_for_admin_host(
        {path.name: path for path in map(Path, sys.argv[3:])}, Path(sys.argv[1]), sys.argv[2]
    )
