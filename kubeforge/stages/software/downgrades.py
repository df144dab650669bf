"""Rejects downgrades of etcd and containerd that could make their data unreadable. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from kubeforge.config import software
from kubeforge.stages.software.installed import Program


def downgrade(settings: software.SoftwareSettings, name: str, program: Program) -> Iterator[str]:
    """Yield the reason why etcd or containerd cannot go to the version that the settings ask for."""
    wanted = getattr(settings.versions, name)
    if settings.source == "distribution":
        if program.from_archive:
            yield (
                f"it runs {name} {program.version} from a release archive, and the distribution's older "
                "version may not read its data; set software.source: upstream again"
            )
    elif software.numbers(program.version)[:2] > software.numbers(wanted)[:2]:
        yield (
            f"it runs {name} {program.version}, and {wanted} may not read its data; "
            f"set software.versions.{name} to {program.version} or newer"
        )
