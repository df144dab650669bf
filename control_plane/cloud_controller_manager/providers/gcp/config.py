"""Parses upstream's gce.conf and rejects unsupported settings by name.

Source: github.com/kubernetes/cloud-provider-gcp providers/gce/gce.go (ConfigGlobal).
"""

from collections.abc import Iterator

import msgspec

from control_plane.component_base.flags import UsageError, read_file

_KEYS = {
    "project-id": "project",
    "network-project-id": "network_project",
    "network-name": "network",
    "subnetwork-name": "subnetwork",
    "node-instance-prefix": "node_prefix",
    "local-zone": "zone",
    "api-endpoint": "endpoint",
}
#: The settings that have only one supported value, in lower case.
_FIXED_SETTINGS = {"token-url": "nil", "multizone": "true", "regional": "true", "stack-type": "ipv4"}


class Config(msgspec.Struct, frozen=True, kw_only=True):
    """The Google Cloud provider's settings.

    ``node_tags`` are the network tags that firewall rules target. ``zone`` is any zone of the region.
    ``endpoint`` overrides the Compute API URL. ``labels`` are added to load balancers, from a JSON object
    that upstream does not have.
    """

    project: str = ""
    network_project: str = ""
    network: str = ""
    subnetwork: str = ""
    node_tags: tuple[str, ...] = ()
    node_prefix: str = ""
    zone: str = ""
    endpoint: str = ""
    labels: dict[str, str] = {}

    @property
    def region(self) -> str:
        return self.zone.rpartition("-")[0]


def load(path: str) -> Config:
    """Loads gce.conf, or returns the defaults without one.

    Raises: UsageError.
    """
    if not path:
        return Config()
    source = f"--cloud-config {path}"
    try:
        text = read_file(path, "cloud-config").decode()
    except UnicodeDecodeError as error:
        raise UsageError(f"{source}: {error}") from error
    values: dict[str, str] = {}
    tags: list[str] = []
    labels: dict[str, str] = {}
    for key, value in _iter_global_settings(source, text):
        if key == "node-tags":
            tags.append(value)
        elif key == "labels":
            try:
                labels = msgspec.json.decode(value, type=dict[str, str])
            except msgspec.MsgspecError as error:
                raise UsageError(f"{source}: labels: {error}") from error
        elif key in _FIXED_SETTINGS:
            if value.lower() != _FIXED_SETTINGS[key]:
                raise UsageError(f"{source}: {key} = {value} is not supported, only {_FIXED_SETTINGS[key]}")
        elif key in _KEYS:
            values[_KEYS[key]] = value
        else:
            raise UsageError(f"{source}: {key} in [global] is not supported")
    config = msgspec.structs.replace(Config(node_tags=tuple(tags), labels=labels), **values)
    if config.zone and not config.region:
        raise UsageError(f"{source}: local-zone = {config.zone} is not a zone")
    return config


def _iter_global_settings(source: str, text: str) -> Iterator[tuple[str, str]]:
    """Yields the keys and values of [global]. Keys can repeat, which configparser does not allow."""
    section = ""
    for number, line in enumerate(text.splitlines(), 1):
        stripped_line = line.strip()
        if not stripped_line or stripped_line[0] in ";#":
            continue
        if stripped_line.startswith("[") and stripped_line.endswith("]"):
            section = stripped_line[1:-1].strip().lower()
            if section != "global":
                raise UsageError(f"{source}: section [{section}] is not supported")
            continue
        key, separator, value = stripped_line.partition("=")
        if not separator or not section:
            raise UsageError(f"{source}: line {number} is neither a section nor a setting of one")
        yield key.strip().lower(), value.strip().strip('"')
