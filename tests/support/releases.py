"""Real third-party programs for tests.

`RELEASE_BUILDS` names a directory with your own builds of etcd, containerd, runc, the CNI plugins and restic,
named and laid out like the release files. Without it, tests download the pinned releases. If the builds have
other versions, a file `versions.json` there has the setting `software.versions`.
`UPSTREAM_BIN` names a directory with upstream's Kubernetes binaries, kubeadm and coredns.
`UPSTREAM_OLDER_BIN` names one with the previous minor version.
`PEER_BIN` names one with the five components in exactly the version that we report, for parity tests.
"""

import contextlib
import functools
import http.server
import json
import os
import platform
import shutil
import subprocess
import threading
from pathlib import Path

from control_plane import KUBERNETES_VERSION
from kubeforge.config import software
from kubeforge.software.bundle import cache

UPSTREAM = Path(os.environ.get("UPSTREAM_BIN") or Path(__file__).parents[2] / ".cache/upstream/bin")
UPSTREAM_OLDER = Path(
    os.environ.get("UPSTREAM_OLDER_BIN") or Path(__file__).parents[2] / ".cache/upstream-older/bin"
)
ARCH = software.ARCHITECTURES[platform.machine()]


def upstream_version(directory=UPSTREAM):
    assert (directory / "kubelet").exists(), f"{directory} lacks upstream's binaries; run: make test-upstream"
    return subprocess.check_output([directory / "kubelet", "--version"], text=True).split()[-1].lstrip("v")


def peer_directory():
    directory = Path(os.environ.get("PEER_BIN") or Path(__file__).parents[2] / ".cache/peer/bin").resolve()
    hint = f"set PEER_BIN to a directory with the server binaries of Kubernetes {KUBERNETES_VERSION}"
    assert (directory / "kubelet").exists() and f"v{upstream_version(directory)}" == KUBERNETES_VERSION, hint
    return directory


def restic():
    """Returns the program that `make need-packages` has fetched, or else the one on the PATH."""
    program = shutil.which(Path(__file__).parents[2] / ".cache/bin/restic") or shutil.which("restic")
    assert program, "restic is missing; run: make need-packages"
    return program


class _QuietHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *arguments):
        pass


@contextlib.contextmanager
def serve_directory(directory):
    """Serves a directory on loopback and yields its URL."""
    handler = functools.partial(_QuietHandler, directory=directory)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def software_settings():
    """Yields the `software` setting."""
    if not (builds := os.environ.get("RELEASE_BUILDS")):
        yield {"source": "upstream"}
        return
    versions_file = Path(builds, "versions.json")
    versions = json.loads(versions_file.read_text()) if versions_file.exists() else {}
    pinned = [(name, version) for name, pins in software.PINS.items() for version in pins.releases]
    programs = [*(key for key in pinned if key[0] not in versions), *versions.items()]
    releases = [software.Release(name, version, ARCH) for name, version in programs]
    files = {release.checksum_key: Path(builds, release.url.rpartition("/")[2]) for release in releases}
    checksums = {key: cache.file_digest(file) for key, file in files.items() if file.exists()}
    with serve_directory(builds) as url:
        yield {"source": "upstream", "mirror": url, "versions": versions, "checksums": checksums}
