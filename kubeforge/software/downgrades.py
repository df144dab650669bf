"""Prevents downgrades of etcd and containerd, which could make their data unreadable. No I/O."""

from collections.abc import Iterator, Mapping

from kubeforge.config import software
from kubeforge.software.installed import Program


def own_containerd(settings: software.SoftwareSettings, programs: Mapping[str, Program]) -> str:
    """Return the version of a containerd that came with the machine, if it stays because it is newer."""
    found = programs.get("containerd", Program())
    is_newer = software.parse_version(found.version) > software.parse_version(settings.versions.containerd)
    return found.version if is_newer and settings.source == "upstream" and not found.from_archive else ""


def downgrade_errors(settings: software.SoftwareSettings, name: str, program: Program) -> Iterator[str]:
    """Yield the reason why etcd or containerd cannot go to the version that the settings ask for."""
    desired_version = getattr(settings.versions, name)
    if settings.source == "distribution":
        if program.from_archive:
            yield (
                f"it runs {name} {program.version} from a release archive, and the distribution's older "
                "version may not read its data; set software.source: upstream again"
            )
    elif own_containerd(settings, {name: program}):
        return
    elif software.parse_version(program.version)[:2] > software.parse_version(desired_version)[:2]:
        yield (
            f"it runs {name} {program.version}, and {desired_version} may not read its data; "
            f"set software.versions.{name} to {program.version} or newer"
        )
