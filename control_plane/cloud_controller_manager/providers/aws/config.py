"""Parses cloud-provider-aws's INI configuration and rejects unsupported settings by name.

Source: github.com/kubernetes/cloud-provider-aws pkg/providers/v1/config.
"""

import configparser
import re
from collections.abc import Mapping

import msgspec

from control_plane.component_base.flags import UsageError, read_file

_KEYS = {
    "zone": "zone",
    "vpc": "vpc",
    "subnetid": "subnet",
    "routetableid": "route_table",
    "rolearn": "role",
    "kubernetesclusterid": "cluster_id",
    "kubernetesclustertag": "cluster_id",
}
#: The boto3 names of the services whose endpoints can be overridden.
_SERVICES = {"ec2": "ec2", "elasticloadbalancing": "elbv2", "sts": "sts"}
_REGION = re.compile(r"^[a-z]{2}(-[a-z]+)+-\d+$")


class Config(msgspec.Struct, frozen=True, kw_only=True):
    """The AWS provider's settings.

    ``endpoints`` has URL overrides by boto3 service name. ``tags`` are added to load balancers. They come
    from ``AdditionalTags``, a JSON object that upstream does not have.
    """

    zone: str = ""
    vpc: str = ""
    subnet: str = ""
    route_table: str = ""
    role: str = ""
    cluster_id: str = ""
    endpoints: Mapping[str, str] = {}
    tags: Mapping[str, str] = {}

    @property
    def region(self) -> str:
        """The zone's region; empty when no zone is given."""
        return self.zone[:-1] if self.zone and not _REGION.match(self.zone) else self.zone


def load(path: str) -> Config:
    """Loads the configuration file, or returns the defaults without one.

    Raises: UsageError.
    """
    if not path:
        return Config()
    parser = configparser.ConfigParser(interpolation=None, strict=True)
    try:
        parser.read_string(read_file(path, "cloud-config").decode())
    except (configparser.Error, UnicodeDecodeError) as error:
        raise UsageError(f"--cloud-config {path}: {' '.join(str(error).split())}") from error
    values: dict[str, str] = {}
    tags: dict[str, str] = {}
    endpoints: dict[str, str] = {}
    for section in parser.sections():
        name = section.partition(" ")[0].lower()
        if name == "global":
            for key, value in parser[section].items():
                if key == "additionaltags":
                    tags = _parse_additional_tags(path, value)
                    continue
                if key not in _KEYS:
                    raise UsageError(f"--cloud-config {path}: {key} in [{section}] is not supported")
                values[_KEYS[key]] = value.strip().strip('"')
        elif name == "serviceoverride":
            service, url = _parse_service_override(path, section, parser[section])
            endpoints[service] = url
        else:
            raise UsageError(f"--cloud-config {path}: section [{section}] is not supported")
    return msgspec.structs.replace(Config(endpoints=endpoints, tags=tags), **values)


def _parse_additional_tags(path: str, value: str) -> dict[str, str]:
    try:
        return msgspec.json.decode(value, type=dict[str, str])
    except msgspec.MsgspecError as error:
        raise UsageError(f"--cloud-config {path}: AdditionalTags in [Global]: {error}") from error


def _parse_service_override(path: str, section: str, values: Mapping[str, str]) -> tuple[str, str]:
    allowed_keys = {"service", "region", "url", "signingregion"}
    for key in values:
        if key not in allowed_keys:
            raise UsageError(f"--cloud-config {path}: {key} in [{section}] is not supported")
    service = values.get("service", "").strip('"').lower()
    if service not in _SERVICES or not values.get("url"):
        names = ", ".join(_SERVICES)
        raise UsageError(f"--cloud-config {path}: [{section}] needs a URL and a Service, one of {names}")
    return _SERVICES[service], values["url"].strip('"')
