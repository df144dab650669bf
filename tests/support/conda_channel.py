"""A conda channel in a directory, with tiny packages in the real format."""

import hashlib
import io
import json
import tarfile
import zipfile
from pathlib import Path

from kubeforge.software.bundle import cpython

PLACEHOLDER = b"/build/" + b"placehold_" * 20


def _tar(files: dict[str, bytes | str]) -> bytes:
    """A string is the target of a symlink."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:zst") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            if isinstance(content, str):
                member.type, member.linkname = tarfile.SYMTYPE, content
                archive.addfile(member)
            else:
                member.size = len(content)
                archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def publish(
    channel: Path, name: str, version: str, files: dict[str, bytes | str] | None = None
) -> cpython.Package:
    """Adds a package for x86_64. Python depends on OpenSSL."""
    stem, files = f"{name}-{version}-h0_cp315", files or {}
    paths = [
        {"_path": path, "prefix_placeholder": PLACEHOLDER.decode()}
        | {"file_mode": "binary" if b"\0" in content else "text"}
        for path, content in files.items()
        if isinstance(content, bytes) and PLACEHOLDER in content
    ]
    info = {"info/paths.json": json.dumps({"paths": paths}).encode(), "info/licenses/LICENSE": b"free"}
    for platform in ("linux-64", "noarch"):
        (channel / platform).mkdir(parents=True, exist_ok=True)
        if not (index := channel / platform / "repodata.json").exists():
            index.write_text(json.dumps({"info": {"subdir": platform}, "packages.conda": {}}))
    file, index = channel / f"linux-64/{stem}.conda", channel / "linux-64/repodata.json"
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr(f"info-{stem}.tar.zst", _tar(info))
        archive.writestr(f"pkg-{stem}.tar.zst", _tar(files))
    sha256, records = hashlib.sha256(file.read_bytes()).hexdigest(), json.loads(index.read_text())
    record = {"name": name, "version": version, "build": "h0_cp315", "build_number": 0, "sha256": sha256}
    depends = ["openssl"] if name == "python" else []
    records["packages.conda"][file.name] = record | {"subdir": "linux-64", "depends": depends}
    index.write_text(json.dumps(records))
    return cpython.Package(f"linux-64/{file.name}", sha256)


def publish_python(channel: Path) -> cpython.Lock:
    versions = {"libstdcxx": "16.2.0", "openssl": "3.6.5", "python": "3.15.1"}
    return cpython.Lock("x86_64", tuple(publish(channel, *item) for item in versions.items()))
