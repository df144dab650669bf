"""Writes the systemd unit of `kubeforge watch`, with user input escaped."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from kubeforge import errors
from kubeforge.state import local as states

UNIT_DIRECTORY = Path("/etc/systemd/system")

_UNIT_TEMPLATE = """\
# Written by `kubeforge watch --install`.
[Unit]
Description=KubeForge keeps cluster {name}
Wants=network-online.target
After=network-online.target

[Service]
ExecStart={command}
{environment}# Credentials of a cloud, or KUBEFORGE_PASSPHRASE_FILE: NAME=value, one a line.
EnvironmentFile=-/etc/kubeforge/watch-{name}.env
KillMode=mixed
TimeoutStopSec=120
Restart=on-failure
RestartSec=30

[Install]
WantedBy=multi-user.target
"""


def quote_word(text: str, *, variables: bool = True) -> str:
    """Quote text as one systemd word. `variables` is whether systemd expands `$NAME` there.

    Raises: errors.ConfigError for a line break or another unprintable character.
    Source: systemd.syntax(7), systemd.service(5).
    """
    if not text.isprintable():
        raise errors.ConfigError([f"{text!r} cannot be used in a systemd unit"], hint="give it another name")
    text = text.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'"{text.replace("$", "$$") if variables else text}"'


def write(
    name: str, command: Sequence[str], environment: Mapping[str, str], directory: Path = UNIT_DIRECTORY
) -> Path:
    """Write the unit of the cluster `name` and return its path.

    Raises: errors.ConfigError.
    """
    path = directory / f"kubeforge-watch-{name}.service"
    lines = (
        f"Environment={quote_word(f'{key}={value}', variables=False)}\n" for key, value in environment.items()
    )
    # Use env, because systemd restricts the characters in an executable's path.
    arguments = ["/usr/bin/env", *(quote_word(argument) for argument in command)]
    text = _UNIT_TEMPLATE.format(name=name, command=" ".join(arguments), environment="".join(lines))
    try:
        states.write_atomic(path, text, mode=0o644)
    except OSError as error:
        raise errors.ConfigError(
            [f"cannot write {path}: {error.strerror}"], hint="writing systemd units requires root"
        ) from error
    return path
