"""The `addons` setting: third-party software to install in the cluster, in list order."""

import datetime
import re
from collections.abc import Iterator, Sequence
from typing import Annotated, Any

import msgspec

from kubeforge.config import text_formats

SOURCES = ("manifests", "kustomize", "chart")
_SHA256 = re.compile(r"^[0-9a-f]{64}$")
_REMOTE = ("http://", "https://", "oci://")


class Download(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Manifests at an HTTPS URL, pinned by `sha256` to the content that was reviewed."""

    url: str = ""
    """The HTTPS URL of the manifests."""
    sha256: str = ""
    """The file's SHA-256 checksum."""


class ChartSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A Helm chart and its values."""

    name: str = ""
    """A Helm chart: a directory, an archive, an `oci://...` address, or a name in a repository."""
    repository: str = ""
    """The repository's URL. For one from `helm repo add`, omit it and name the chart `name/chart`."""
    version: str = ""
    """The chart's version. Required for a remote chart."""
    values: dict[Any, Any] = {}  # YAML reads a key such as `on` as a boolean
    """Values that override those in `value_files`."""
    value_files: tuple[str, ...] = ()
    """YAML files of values. Later files override earlier ones."""
    rollback: bool = True
    """Rolls a failed upgrade back. Turn it off if the old version cannot read the migrated data."""

    @property
    def is_remote(self) -> bool:
        """Whether the chart is downloaded instead of read from a local path."""
        if self.repository or self.name.startswith(_REMOTE):
            return True
        # `repo/chart` is Helm's syntax for a chart in a known repository.
        is_bare_name = not self.name.startswith((".", "/", "~")) and not self.name.endswith(
            (".tgz", ".tar.gz")
        )
        return bool(self.version) and is_bare_name


class AddonSettings(msgspec.Struct, frozen=True, kw_only=True):
    """An add-on, with exactly one of SOURCES."""

    # Helm's length limit for release names.
    name: Annotated[
        str,
        msgspec.Meta(
            pattern=r"^[a-z0-9]([-a-z0-9]{0,51}[a-z0-9])?$",
            description="at most 53 lowercase letters, digits and dashes",
        ),
    ]
    """The name of the add-on and of its Helm release."""
    manifests: tuple[str | Download, ...] = ()
    """Manifest files, directories and downloads: `{url: https://..., sha256: ...}`."""
    kustomize: str = ""
    """A directory to build with Kustomize."""
    chart: ChartSettings = ChartSettings()
    """A Helm chart and its values."""
    namespace: Annotated[
        str,
        msgspec.Meta(
            pattern=r"^([a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)?$",
            description="lowercase letters, digits and dashes",
        ),
    ] = ""
    """The namespace for objects that name none, which is created if needed. Defaults to `default`."""
    wait: bool = True
    """Waits for the workloads to become ready."""
    timeout: datetime.timedelta = datetime.timedelta(minutes=5)
    """The time limit for the whole add-on."""

    @property
    def source_type(self) -> str:
        """The entry of SOURCES that is set."""
        return next((name for name in SOURCES if self._has_source(name)), "")

    def _has_source(self, source: str) -> bool:
        return self.chart != ChartSettings() if source == "chart" else bool(getattr(self, source))


def validate_settings(addons: Sequence[AddonSettings]) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each error with its keys below `addons`."""
    seen: set[str] = set()
    for number, addon in enumerate(addons, start=1):
        key_path = (str(number),)
        if addon.name in seen:
            yield (*key_path, "name"), f"the add-on name {addon.name} is used twice; names must be unique"
        seen.add(addon.name)
        sources = [name for name in SOURCES if addon._has_source(name)]
        if len(sources) != 1:
            detail = f"has {' and '.join(sources)}" if sources else "has no source"
            yield key_path, f"add-on {addon.name} {detail}; give it one of {', '.join(SOURCES)}"
        if addon.timeout.total_seconds() < 1:
            yield (*key_path, "timeout"), f"add-on {addon.name}: must be 1s or longer"
        for problem in _validate_manifests(addon):
            yield (*key_path, "manifests"), f"add-on {addon.name}: {problem}"
        if sources == ["chart"]:
            for key, problem in _validate_chart(addon.chart):
                yield (*key_path, "chart", key), f"add-on {addon.name}: {problem}"


def _validate_manifests(addon: AddonSettings) -> Iterator[str]:
    for manifest in addon.manifests:
        if isinstance(manifest, str):
            if manifest.startswith(_REMOTE):
                yield f"{manifest} needs its checksum; write {{url: {manifest}, sha256: ...}}"
            elif not manifest:
                yield "the path is empty; name a file or directory"
            continue
        address = text_formats.split_url(manifest.url)
        if address.scheme != "https" or not address.hostname:
            yield f"{manifest.url or 'a download without url'}: only https:// URLs are supported"
        elif "@" in address.netloc:
            # The URL appears in messages and is recorded in the cluster.
            yield (f"{address.hostname}: a URL with credentials is not supported; download the file yourself")
        if not _SHA256.match(manifest.sha256):
            yield (
                f"{address.hostname or manifest.url}: sha256 must be the 64 hexadecimal digits that "
                "sha256sum prints"
            )


def _validate_chart(chart: ChartSettings) -> Iterator[tuple[str, str]]:
    if not chart.name:
        yield (
            "name",
            ("a chart needs a name: a directory, an archive, an oci:// address, or a chart in a repository"),
        )
        return
    if chart.repository and not chart.repository.startswith(("https://", "http://")):
        hint = "; for oci://, put the whole address into name" if "oci://" in chart.repository else ""
        yield "repository", f"{chart.repository} is not the URL of a chart repository{hint}"
    if "@" in text_formats.split_url(chart.repository or chart.name).netloc:
        yield (
            "repository",
            "a URL with credentials is not supported; use `helm repo add` or `helm registry login`",
        )
    is_archive = chart.name.startswith(("http://", "https://"))
    if chart.is_remote and not chart.version and not is_archive:
        yield "version", "a remote chart needs a version, or each run could install a different one"
