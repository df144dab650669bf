"""Builds the images that kubeadm expects from the binaries, so that no registry is needed."""

import glob
import hashlib
import platform
import shutil
import tarfile
from pathlib import Path

import msgspec

from kubeforge.config import software
from kubeforge.software import downloads
from kubeforge.software.bundle import cache, images, oci
from tests.support import host_programs, releases

REPOSITORY = "localhost/upstream"
_STORE = cache.Cache(cache.default_root())


def etcd_binary(archives, version):
    settings = msgspec.convert(archives, software.SoftwareSettings)
    file = downloads.fetch_release(
        software.Release("etcd", version, releases.ARCH), settings, Path(), _STORE, str
    )
    with tarfile.open(file) as archive:
        return archive.extractfile(f"etcd-v{version}-linux-{releases.ARCH}/etcd").read()


def _iptables_files():
    """This computer's iptables, with its extensions and libraries."""
    executable = shutil.which("xtables-nft-multi")
    paths = [executable, *glob.glob("/usr/lib/*/xtables/*.so")]
    files = [host_programs.image_file(Path(path)) for path in (*paths, *host_programs.libraries(*paths))]
    names = [f"{tool}{verb}" for tool in ("iptables", "ip6tables") for verb in ("", "-save", "-restore")]
    return files + [oci.File(path=f"usr/local/bin/{name}", link=executable) for name in names]


def _build_image(name, tag, content, libraries=None):
    def build(directory):
        files = [oci.File(path=f"usr/local/bin/{name}", data=content)]
        files += _iptables_files() if name == "kube-proxy" else []
        # Upstream's position-independent builds need the loader, but no library.
        needed = libraries or {path: Path(path).read_bytes() for path in glob.glob("/lib*/ld-linux*")}
        files += [oci.File(path=path[1:], data=data) for path, data in needed.items()]
        config = {"Entrypoint": [f"/usr/local/bin/{name}"], "Env": ["PATH=/usr/local/bin"]}
        reference, layers = f"{REPOSITORY}/{name}:{tag}", [oci.build_layer(files)]
        oci.write_image(
            directory / "image.tar", name=reference, arch=platform.machine(), layers=layers, config=config
        )

    return (
        _STORE.get_or_build("test-images", [name, tag, hashlib.sha256(content).hexdigest()], build)
        / "image.tar"
    )


def build_image_archives(etcd, etcd_version, etcd_libraries):
    """Returns the archives for all nodes, and those for the control plane."""

    def upstream(name, tag=None):
        return _build_image(
            name, tag or f"v{releases.upstream_version()}", (releases.UPSTREAM / name).read_bytes()
        )

    builtin = [images.cached_image_tar(image, platform.machine(), _STORE, str) for image in images.IMAGES]
    control_plane = map(upstream, ("kube-apiserver", "kube-controller-manager", "kube-scheduler"))
    return [*builtin, upstream("kube-proxy"), upstream("coredns", "test")], [
        *control_plane,
        _build_image("etcd", f"{etcd_version}-0", etcd, etcd_libraries),
    ]
