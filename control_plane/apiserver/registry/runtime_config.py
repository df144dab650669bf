"""``--runtime-config``: which built-in group versions and resources are served.

The most specific setting wins: ``group/version/resource`` over ``group/version`` over ``api/ga`` and
``api/beta`` over ``api/all``. Beta versions are off without one.

Source: k8s.io/apiserver/pkg/server/{options/api_enablement.go, resourceconfig/helpers.go}.
"""

from collections.abc import Callable, Mapping

from control_plane.api import scheme

_TRUE = frozenset(("", "1", "t", "T", "true", "TRUE", "True"))
_FALSE = frozenset(("0", "f", "F", "false", "FALSE", "False"))
_WILDCARD_KEYS = ("api/all", "api/ga", "api/beta", "api/alpha")
#: The APIs that the server itself depends on.
_REQUIRED_GROUP_VERSIONS = (
    ("", "v1"),
    ("apiregistration.k8s.io", "v1"),
    ("coordination.k8s.io", "v1"),
    ("discovery.k8s.io", "v1"),
    ("flowcontrol.apiserver.k8s.io", "v1"),
    ("networking.k8s.io", "v1"),
    ("rbac.authorization.k8s.io", "v1"),
    ("scheduling.k8s.io", "v1"),
)


def build_served_predicate(config: Mapping[str, str]) -> Callable[[scheme.Resource], bool]:
    """Returns a predicate for whether a resource is served.

    Raises: ValueError for an unknown setting or one that disables a required API.
    """
    if not config:
        return _is_served_by_default
    settings = {
        key.removeprefix("api/") if key == "api/v1" else key: _parse_bool(key, config[key]) for key in config
    }
    for key in settings:
        if key not in _WILDCARD_KEYS:
            _check_known_key(key)

    def is_served(resource: scheme.Resource) -> bool:
        version = f"{resource.group}/{resource.version}" if resource.group else resource.version
        stability = "api/beta" if "beta" in resource.version else "api/ga"
        for key in (f"{version}/{resource.resource}", version, stability, "api/all"):
            if key in settings:
                return settings[key]
        return _is_served_by_default(resource)

    for resource in scheme.RESOURCES:
        if (resource.group, resource.version) in _REQUIRED_GROUP_VERSIONS and not is_served(resource):
            name = f"{resource.group}/{resource.version}" if resource.group else resource.version
            raise ValueError(f"--runtime-config: {name} cannot be disabled: the API server itself needs it")
    return is_served


def _is_served_by_default(resource: scheme.Resource) -> bool:
    return "beta" not in resource.version


def _parse_bool(key: str, text: str) -> bool:
    if text not in _TRUE | _FALSE:
        raise ValueError(f"--runtime-config: invalid value {key}={text}: it must be true or false")
    return text in _TRUE


def _check_known_key(key: str) -> None:
    parts = key.split("/")
    if parts[0] == "v1":
        parts.insert(0, "")
    if len(parts) not in (2, 3):
        raise ValueError(f"--runtime-config: invalid key {key}: expected group/version[/resource]")
    group_versions = {
        *scheme.GROUP_VERSIONS,
        *((resource.group, resource.version) for resource in scheme.OPT_IN_RESOURCES),
    }
    if parts[0] not in {group for group, _ in group_versions}:
        raise ValueError(f"--runtime-config: unknown api groups {parts[0]}")
    if (parts[0], parts[1]) not in group_versions:
        raise ValueError(f"--runtime-config: {parts[0]}/{parts[1]} is not served by this release")
    if len(parts) == 3 and scheme.lookup_resource(parts[0], parts[1], parts[2]) is None:
        raise ValueError(f"--runtime-config: {key}: there is no such resource")
