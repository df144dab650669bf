"""Finds and downloads Debian's packages. Only Debian's signature is trusted, so a mirror may use HTTP."""

import datetime
import email.utils
import hashlib
import lzma
import re
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec
lazy import pysequoia

from kubeforge import downloads, errors, paths
from kubeforge.software import apt_sources
from kubeforge.software.base_tree import contents, debs
from kubeforge.software.bundle import cache

KEYS = ("04b54c3cdca79751b16bc6b5225629df75b188bd", "5e04a1e3223a19a20706e20f9904613d4cce68c6")
"""The fingerprints of Debian 13's archive key and security key. The keys come from the mirror."""
_KEYRING_PACKAGE, _KEYRING_FILE = "debian-archive-keyring", "./usr/share/keyrings/debian-archive-keyring.pgp"
_MAX_DOWNLOAD_BYTES, _MAX_INDEX_BYTES = 64 << 20, 256 << 20
_HINT = (
    "set https_proxy and http_proxy if this computer needs a proxy, or name another software.debian_mirror"
)


class Package(msgspec.Struct, frozen=True, order=True):
    """A binary package. `file` is its path in the archive that has `suite`."""

    name: str
    version: str
    suite: str
    file: str
    sha256: str


class Unavailable(errors.BundleError):
    """The mirror cannot be reached, or lacks a file."""


def mirror_sources(mirror: str) -> dict[str, str]:
    """Return the URL of the archive that has each suite. The default is the mirror of this computer's apt."""
    sources = {source.suite: source.uri for source in apt_sources.public_sources(contents.SUITE, "x86_64")}
    if base := mirror.rstrip("/"):
        return {suite: f"{base}-security" if suite.endswith("-security") else base for suite in sources}
    own = apt_sources.host_sources(contents.SUITE, Path("/"))
    # A URL with credentials would end up in error messages.
    return sources | {
        item.suite: item.uri.rstrip("/") for item in own if re.match("https?://[^@]*$", item.uri)
    }


class Archive:
    """Debian's archive on a mirror. All methods raise errors.BundleError."""

    def __init__(self, mirror: str, store: cache.Cache, timeout: float = 60.0) -> None:
        self._urls, self._store, self._timeout = mirror_sources(mirror), store, timeout
        self._releases: dict[str, str] = {}

    def resolve(self, names: Iterable[str], arch: str) -> tuple[Package, ...]:
        """Return the newest version of these packages, and of the libraries that they depend on."""
        indexes = {suite: self._index(suite, self._release(suite, arch), arch) for suite in self._urls}
        found: dict[str, Package] = {}
        pending = list(names)
        while pending:
            if (name := pending.pop()) in found:
                continue
            candidates = [item for suite, index in indexes.items() for item in _find(index, suite, name)]
            if not candidates:
                raise errors.BundleError(f"Debian's archive has no package {name} for {arch}", hint=_HINT)
            newest, depends = candidates[0]
            for package, its_depends in candidates[1:]:
                if debs.is_newer(package.version, newest.version):
                    newest, depends = package, its_depends
            found[name] = newest
            pending += re.findall(r"(?:^|, )((?:lib|zlib)[a-z0-9.+-]+)", depends)
        return tuple(sorted(found.values()))

    def download(self, package: Package) -> bytes:
        return self._cached(f"{self._urls[package.suite]}/{package.file}", package.sha256)

    def _get(self, url: str) -> bytes:
        try:
            return downloads.read(url, limit=_MAX_DOWNLOAD_BYTES, timeout=self._timeout)
        except downloads.Failed as error:
            raise Unavailable(f"cannot download {url}: {error}", hint=_HINT) from error

    def _cached(self, url: str, sha256: str) -> bytes:
        def download(directory: Path) -> None:
            (directory / "file").write_bytes(_verified(self._get(url), sha256, url, "try again later"))

        file = self._store.get_or_build("downloads", sha256, download) / "file"
        return _verified(file.read_bytes(), sha256, str(file), f"remove {file.parent}")

    def _index(self, suite: str, release: str, arch: str) -> str:
        path = f"main/binary-{arch}/Packages.xz"
        url = f"{self._urls[suite]}/dists/{suite}/{path}"
        if not (match := re.search(rf"^ ([0-9a-f]{{64}}) +[0-9]+ {path}$", release, re.MULTILINE)):
            raise errors.BundleError(f"{url} is not listed in its InRelease file", hint=_HINT)
        try:
            # Under its usual name, a cache on the way can have another version than InRelease lists.
            compressed = self._cached(f"{url.rpartition('/')[0]}/by-hash/SHA256/{match[1]}", match[1])
        except Unavailable:
            compressed = self._cached(url, match[1])
        try:
            index = lzma.LZMADecompressor().decompress(compressed, _MAX_INDEX_BYTES)
        except lzma.LZMAError as error:
            raise errors.BundleError(f"{url} is damaged: {error}", hint=_HINT) from error
        return "\n" + index.decode(errors="replace")

    def _release(self, suite: str, arch: str) -> str:
        """Return the signed part of a suite's InRelease file."""
        if suite in self._releases:
            return self._releases[suite]
        url = f"{self._urls[suite]}/dists/{suite}/InRelease"
        signed = self._get(url)
        keyring = self._store.get_or_build("debian-keys", KEYS, lambda path: self._save_keys(path, arch))
        keys = pysequoia.Cert.split_bytes((keyring / "keys").read_bytes())
        try:
            text = (pysequoia.verify(bytes=signed, store=lambda _: keys).bytes or b"").decode()
        except RuntimeError as error:
            paths.remove_cache(keyring)  # A fingerprint does not cover the subkeys that sign.
            raise errors.BundleError(f"{url} does not have Debian's signature", hint=_HINT) from error
        fields = debs.parse_stanza(text)
        if fields.get("Codename") != suite:
            raise errors.BundleError(f"{url} belongs to the suite {fields.get('Codename')}", hint=_HINT)
        until = fields.get("Valid-Until")
        if until and email.utils.parsedate_to_datetime(until) < datetime.datetime.now(datetime.UTC):
            raise errors.BundleError(
                f"{url} expired on {until}, so it may lack security fixes",
                hint="check this computer's clock, update the mirror, or name another software.debian_mirror",
            )
        self._releases[suite] = text
        return text

    def _save_keys(self, directory: Path, arch: str) -> None:
        """Take the pinned keys from the mirror's keyring package, which cannot be verified yet."""
        suite = contents.SUITE
        release = self._get(f"{self._urls[suite]}/dists/{suite}/InRelease").decode(errors="replace")
        keys: dict[str, bytes] = {}
        try:
            for package, _ in _find(self._index(suite, release, arch), suite, _KEYRING_PACKAGE):
                with debs.open_files(self.download(package)) as files:
                    keyring = files.extractfile(_KEYRING_FILE)
                    found = pysequoia.Cert.split_bytes(keyring.read(_MAX_DOWNLOAD_BYTES) if keyring else b"")
                keys |= {key.fingerprint: bytes(key) for key in found}
            (directory / "keys").write_bytes(b"".join(keys[fingerprint] for fingerprint in KEYS))
        except (KeyError, ValueError, RuntimeError, EOFError, tarfile.TarError, lzma.LZMAError) as error:
            message = f"{self._urls[suite]} does not have Debian's keys in the package {_KEYRING_PACKAGE}"
            raise errors.BundleError(message, hint=_HINT) from error


def _verified(content: bytes, sha256: str, name: str, hint: str) -> bytes:
    if (actual := hashlib.sha256(content).hexdigest()) != sha256:
        raise errors.BundleError(f"{name} has the checksum {actual}, but {sha256} is expected", hint=hint)
    return content


def _find(index: str, suite: str, name: str) -> Iterator[tuple[Package, str]]:
    """Yield each version of a package with its dependencies. Parsing all 70,000 would take seconds."""
    start = 0
    while (start := index.find(f"\nPackage: {name}\n", start) + 1) > 0:
        fields = debs.parse_stanza(index[start : start + 65536].partition("\n\n")[0])
        depends = ", ".join(fields[key] for key in ("Pre-Depends", "Depends") if key in fields)
        yield Package(name, fields["Version"], suite, fields["Filename"], fields["SHA256"]), depends
