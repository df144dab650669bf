"""The distributions available for machine images, and their apt sources.

The host's own mirror is preferred, because it is known to be reachable. The fallback is the distribution's
public archive.
"""

import math
import platform
import re
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import unquote

import msgspec

_REMOTE_SCHEMES = ("http://", "https://", "mirror://", "mirror+http://", "mirror+https://")


class Source(msgspec.Struct, frozen=True, order=True):
    """One suite of an apt archive."""

    uri: str
    suite: str


class Distribution(msgspec.Struct, frozen=True, kw_only=True):
    """A distribution and its apt archive.

    `id` is the ID in os-release. `keyring_package` has the archive's keys, and `components` have the packages
    that the roles install. `security` is the archive of security updates, and `ports` the one for
    architectures other than x86_64, if separate. `resolved` means that it uses systemd-resolved.
    """

    id: str
    title: str
    keyring_package: str
    components: tuple[str, ...]
    archive: str
    security: str
    ports: str = ""
    resolved: bool = False

    @property
    def keyring_path(self) -> Path:
        """The file with the archive's keys."""
        return Path(f"/usr/share/keyrings/{self.id}-archive-keyring.gpg")


DEBIAN = Distribution(
    id="debian",
    title="Debian",
    keyring_package="debian-archive-keyring",
    components=("main",),
    archive="http://deb.debian.org/debian",
    security="http://deb.debian.org/debian-security",
)
UBUNTU = Distribution(
    id="ubuntu",
    title="Ubuntu",
    keyring_package="ubuntu-keyring",
    components=("main", "universe"),
    archive="http://archive.ubuntu.com/ubuntu",
    security="http://security.ubuntu.com/ubuntu",
    ports="http://ports.ubuntu.com/ubuntu-ports",
    resolved=True,
)


class Release(msgspec.Struct, frozen=True, kw_only=True):
    """A distribution release: its VERSION_ID, and extra packages that a server installation has."""

    distribution: Distribution
    version: str
    packages: tuple[str, ...] = ()


RELEASES = {
    "bookworm": Release(distribution=DEBIAN, version="12"),
    "trixie": Release(distribution=DEBIAN, version="13"),
    "jammy": Release(distribution=UBUNTU, version="22.04"),
    "noble": Release(distribution=UBUNTU, version="24.04", packages=("systemd-resolved",)),
    "resolute": Release(distribution=UBUNTU, version="26.04", packages=("systemd-resolved",)),
}
"""The releases that local machines can run, by code name."""


def release_sources(release: str, root: Path = Path("/")) -> tuple[Source, ...]:
    """Return the suites of a release for the computer whose file system is at `root`."""
    return host_sources(release, root) or public_sources(release, platform.machine())


def public_sources(release: str, machine: str) -> tuple[Source, ...]:
    """Return the release's suites in its distribution's public archive for a type of machine (uname -m)."""
    distribution = RELEASES[release].distribution
    ports = distribution.ports if machine != "x86_64" else ""
    archive, security_uri = ports or distribution.archive, ports or distribution.security
    return (
        Source(archive, release),
        Source(archive, f"{release}-updates"),
        Source(security_uri, f"{release}-security"),
    )


def host_sources(release: str, root: Path) -> tuple[Source, ...]:
    """Return the suites of `release` on the mirror that the computer itself uses, () where it runs another
    distribution.
    """
    distribution = RELEASES[release].distribution
    apt = root / "etc/apt"
    files = sorted([apt / "sources.list", *apt.glob("sources.list.d/*")])
    matches: list[Source] = []
    for file in files:
        if file.suffix == ".sources":
            matches += parse_deb822(file.read_text(), distribution)
        elif file.suffix == ".list" and file.is_file():
            matches += parse_one_line(file.read_text().splitlines(), distribution)
    codename = host_codename(root, distribution)
    suite_map = {f"{codename}{suffix}": f"{release}{suffix}" for suffix in ("", "-updates", "-security")}
    suites = {
        Source(uri, suite_map[source.suite])
        for source in matches
        if source.suite in suite_map and (uri := _machine_reachable_uri(source.uri, root))
    }
    return tuple(sorted(suites)) if any(source.suite == release for source in suites) else ()


def _machine_reachable_uri(uri: str, root: Path) -> str:
    """Return a form of the URI that works on a machine, or "" for a source such as a DVD or a directory.

    Debian's cloud images name a file with a list of mirrors. Source: apt-transport-mirror(1).
    """
    candidates = [uri]
    if uri.startswith("mirror+file:"):
        try:
            lines = (root / unquote(uri.partition(":")[2]).lstrip("/")).read_text().splitlines()
        except OSError:
            return ""
        candidates = [words[0] for words in map(str.split, sorted(lines, key=_mirror_priority)) if words]
    return next((candidate for candidate in candidates if candidate.startswith(_REMOTE_SCHEMES)), "")


def _mirror_priority(mirror: str) -> float:
    """Return a mirror's priority. The lowest number is preferred, and mirrors without one come last."""
    match = re.search(r"\spriority:(\d+)", mirror)
    return int(match[1]) if match else math.inf


def host_codename(root: Path, distribution: Distribution) -> str:
    """Return the code name of the computer's release, "" if it runs another distribution."""
    try:
        lines = (root / "etc/os-release").read_text().splitlines()
    except FileNotFoundError:
        return ""
    os_release = dict(line.split("=", 1) for line in lines if "=" in line)
    return (
        os_release.get("VERSION_CODENAME", "").strip('"') if os_release.get("ID") == distribution.id else ""
    )


def parse_deb822(text: str, distribution: Distribution) -> list[Source]:
    """Parse apt's .sources form; keeps entries of the distribution's own archive."""
    entries = []
    for stanza in text.split("\n\n"):
        lines = [line for line in stanza.splitlines() if ":" in line and not line.startswith("#")]
        fields = {key.strip().lower(): value.split() for key, value in (line.split(":", 1) for line in lines)}
        if "deb" not in fields.get("types", ()) or fields.get("enabled", ["yes"]) == ["no"]:
            continue
        if is_distribution_archive(
            distribution, fields.get("components", ()), " ".join(fields.get("signed-by", ()))
        ):
            entries += [
                Source(uri, suite) for uri in fields.get("uris", ()) for suite in fields.get("suites", ())
            ]
    return entries


def parse_one_line(lines: Iterable[str], distribution: Distribution) -> list[Source]:
    """Parse apt's one-line form; keeps entries of the distribution's own archive."""
    entries = []
    for line in lines:
        words = line.split("#", 1)[0].split()
        if not words or words[0] != "deb":
            continue
        options = ""
        if len(words) > 1 and words[1].startswith("["):
            end = next((index for index, word in enumerate(words) if word.endswith("]")), 0)
            options, words = " ".join(words[1 : end + 1]), [words[0], *words[end + 1 :]]
        if len(words) > 3 and is_distribution_archive(
            distribution, words[3:], options if "signed-by" in options else ""
        ):
            entries.append(Source(words[1], words[2]))
    return entries


def is_distribution_archive(distribution: Distribution, components: Iterable[str], signed_by: str) -> bool:
    """Return whether an entry is the distribution's archive, not a third party's with the same suites."""
    return "main" in components and (not signed_by or f"{distribution.id}-archive" in signed_by)
