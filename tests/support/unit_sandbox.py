"""Runs a program with the capabilities and the umask that its role gives to its systemd unit."""

from pathlib import Path

import yaml

_ROLES = Path(__file__).parents[2] / "roles"


def command_prefix(role: str) -> list[str]:
    """Returns the words to put before a command, which root then runs with the unit's restrictions."""
    unit = yaml.safe_load((_ROLES / role / "vars/main.yml").read_text())[f"__{role}_unit"]
    settings = dict(line.split("=", 1) for line in unit["service"])
    names = [name.removeprefix("CAP_").lower() for name in settings["CapabilityBoundingSet"].split()]
    return [
        *("sh", "-c", f'umask {settings.get("UMask", "0022")} && exec "$@"', "sh"),
        *("setpriv", "--no-new-privs", "--inh-caps=-all"),
        f"--bounding-set=-all,{','.join(f'+{name}' for name in names)}",
    ]
