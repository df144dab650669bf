"""Rejects downgrades of etcd and containerd that could make their data unreadable. No I/O."""

from collections.abc import Iterator

from kubeforge.config import software
from kubeforge.software.installed import Program


def downgrade_errors(settings: software.SoftwareSettings, name: str, program: Program) -> Iterator[str]:
    """Yield the reason why etcd or containerd cannot go to the version that the settings ask for."""
    desired_version = getattr(settings.versions, name)
    if settings.source == "distribution":
        if program.from_archive:
            yield (
                f"it runs {name} {program.version} from a release archive, and the distribution's older "
                "version may not read its data; set software.source: upstream again"
            )
    elif software.parse_version(program.version)[:2] > software.parse_version(desired_version)[:2]:
        yield (
            f"it runs {name} {program.version}, and {desired_version} may not read its data; "
            f"set software.versions.{name} to {program.version} or newer"
        )
