"""Builds the Debian or Ubuntu image for local machines with mmdebstrap, and imports it into podman.

The tag is a hash of all inputs, so podman's storage acts as a cache that all checkouts share. "full" includes
the packages that the roles would install, and "bare" matches a freshly installed server.
"""

import hashlib
import importlib.resources
import shlex
import shutil
import subprocess
from pathlib import Path

import msgspec

from kubeforge.providers import interface
from kubeforge.providers.local import command
from kubeforge.software import apt_sources

REPOSITORY = "localhost/kubeforge-machine"
BARE_PACKAGES = (
    *("apt", "systemd", "systemd-sysv", "dbus", "udev", "kmod", "openssh-server", "python3", "python3-apt"),
    *("ca-certificates", "procps", "sudo", "curl", "iproute2", "iputils-ping"),
)
SERVICE_PACKAGES = (
    *(
        "containerd",
        "runc",
        "containernetworking-plugins",
        "etcd-server",
        "etcd-client",
        "haproxy",
        "keepalived",
    ),
    *("iptables", "nftables", "ipset", "conntrack", "ethtool", "socat", "util-linux", "mount", "e2fsprogs"),
)
KINDS = {"full": BARE_PACKAGES + SERVICE_PACKAGES, "bare": BARE_PACKAGES}
BUILD_TIMEOUT = 1200.0
"""The build timeout in seconds, long enough for a slow mirror."""
_EXCLUDE_DOCUMENTATION = (
    'for name in man doc locale info; do rm -rf "${1:?}/usr/share/$name"/*; '
    'echo "path-exclude=/usr/share/$name/*"; done > "$1/etc/dpkg/dpkg.cfg.d/excludes"'
)
"""With the same lines in `--dpkgopt`, mmdebstrap would start a Python filter for each essential package."""


class ImageSpec(msgspec.Struct, frozen=True, kw_only=True):
    """Everything an image is made from."""

    kind: str
    release: str
    packages: tuple[str, ...]
    sources: tuple[apt_sources.Source, ...]
    script: str
    proxy: str = ""

    @property
    def name(self) -> str:
        """The image's full name; the tag is the hash of all that decides its content."""
        content = msgspec.json.encode((self.kind, self.release, self.packages, self.sources, self.script))
        return f"{REPOSITORY}:{self.release}-{self.kind}-{hashlib.sha256(content).hexdigest()[:12]}"


def image_spec(kind: str, release: str, *, root: Path = Path("/")) -> ImageSpec:
    """Describe the image of that kind and release, with the apt sources of the computer at `root`.

    Raises: interface.ProvisionError for an unknown kind.
    """
    if kind not in KINDS:
        raise interface.ProvisionError(
            f"machine image {kind!r} is unknown", hint=f"valid images: {', '.join(KINDS)}"
        )
    script = importlib.resources.files(__package__).joinpath("image", "customize.sh").read_text()
    return ImageSpec(
        kind=kind,
        release=release,
        packages=KINDS[kind] + apt_sources.RELEASES[release].packages,
        sources=apt_sources.release_sources(release, root),
        script=script,
        proxy=apt_proxy(),
    )


def apt_proxy() -> str:
    """Return the host's apt proxy, if any, because mmdebstrap ignores the host's configuration."""
    if not shutil.which("apt-config"):
        return ""
    line = command.run(["apt-config", "shell", "proxy", "Acquire::http::Proxy"]).strip()
    return line.removeprefix("proxy=").strip("'")


def build_command(spec: ImageSpec, script: Path) -> list[str]:
    """Return the mmdebstrap call that writes the image's tar to its standard output."""
    distribution = apt_sources.RELEASES[spec.release].distribution
    options = ["--mode=root", "--variant=minbase", "--format=tar", f"--keyring={distribution.keyring_path}"]
    options += [
        '--aptopt=Acquire::Languages "none"',
        '--aptopt=Acquire::Retries "3"',
        "--dpkgopt=force-unsafe-io",
    ]
    if spec.proxy:
        options.append(f'--aptopt=Acquire::http::Proxy "{spec.proxy}"')
    options += [
        f"--extract-hook={_EXCLUDE_DOCUMENTATION}",
        f"--include={','.join(spec.packages)}",
        f'--customize-hook=sh {shlex.quote(str(script))} "$1"',
    ]
    components = " ".join(distribution.components)
    sources = [f"deb {source.uri} {source.suite} {components}" for source in spec.sources]
    return ["mmdebstrap", *options, spec.release, "-", *sources]


def ensure_image(spec: ImageSpec, progress: interface.Progress, log: Path) -> str:
    """Build the image unless the host has it, and return its name.

    mmdebstrap is piped straight into podman to save disk space. The image gets its final tag only when
    complete.

    Raises: interface.ProvisionError.
    """
    if command.succeeds(["podman", "image", "exists", spec.name]):
        return spec.name
    system = f"{apt_sources.RELEASES[spec.release].distribution.title} {spec.release}"
    progress("", f"building the machine image ({spec.kind}, {system}; only once on this computer)")
    script = importlib.resources.files(__package__).joinpath("image", "customize.sh")
    log.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    partial_name = f"{spec.name}-partial"
    with importlib.resources.as_file(script) as path, log.open("wb") as output:
        builder = subprocess.Popen(build_command(spec, path), stdout=subprocess.PIPE, stderr=output)
        importer = subprocess.Popen(
            ["podman", "import", "--quiet", "--change", 'CMD ["/sbin/init"]', "-", partial_name],
            stdin=builder.stdout,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
        )
        if builder.stdout:
            builder.stdout.close()
        try:
            _, stderr = importer.communicate(timeout=BUILD_TIMEOUT)
            build_exit_code = builder.wait(timeout=10)
        except subprocess.TimeoutExpired as error:
            raise interface.ProvisionError(
                f"building the machine image took over {BUILD_TIMEOUT:.0f} s"
            ) from error
        finally:
            stop(builder)
            stop(importer)
    if build_exit_code or importer.returncode:
        command.succeeds(["podman", "rmi", "--force", partial_name])
        raise interface.ProvisionError(
            "the machine image could not be built",
            hint=f"read {log}, and check that this computer can reach {spec.sources[0].uri}",
            output=log.read_text(errors="replace")[-2000:] + stderr.decode(errors="replace"),
        )
    command.run(["podman", "tag", partial_name, spec.name])
    command.run(["podman", "untag", partial_name, partial_name])
    remove_outdated_images(spec)
    return spec.name


def remove_outdated_images(spec: ImageSpec) -> None:
    """Remove outdated images of this kind and release, unless machines still use them."""
    names = command.run(["podman", "images", "--format", "{{.Repository}}:{{.Tag}}", REPOSITORY]).split()
    family = spec.name.rsplit("-", 1)[0]
    for name in names:
        if name.rsplit("-", 1)[0] == family and name != spec.name:
            command.succeeds(["podman", "rmi", name])


def stop(process: subprocess.Popen[bytes]) -> None:
    """Stop a process, with SIGTERM first so that mmdebstrap can unmount its file systems."""
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(timeout=20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
