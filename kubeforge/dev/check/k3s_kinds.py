"""Says what replaces the custom resources that k3s provides; pure.

Source: docs.k3s.io/helm for the fields of HelmChart and HelmChartConfig.
"""

import json
from typing import Any

import yaml

from control_plane.api import yaml_merges
from control_plane.api.meta import Object

_TRAEFIK_GROUPS = ("traefik.io", "traefik.containo.us")
_TRAEFIK_CHART = {"name": "traefik", "repository": "https://traefik.github.io/charts", "version": "VERSION"}
_CONVERTED_FIELDS = {"chart", "repo", "version", "targetNamespace", "createNamespace", "timeout"}
_VALUE_FIELDS = {"values", "valuesContent", "set"}


def advice(item: Object) -> str:
    """Return what to do with an object of a kind that only k3s has, or "" for other kinds."""
    group, kind = str(item["apiVersion"]).rpartition("/")[0], item.get("kind")
    if group in _TRAEFIK_GROUPS:
        entry = _format({"name": "traefik", "namespace": "traefik", "chart": _TRAEFIK_CHART})
        return (
            "run Traefik, because only it acts on this kind: check its CRDs "
            f"with these files, and add this to the inventory's addons (see docs/coming-from.md): {entry}"
        )
    if group != "helm.cattle.io" or kind not in ("HelmChart", "HelmChartConfig"):
        return ""
    spec, metadata = _mapping(item.get("spec")), _mapping(item.get("metadata"))
    name = metadata.get("name")
    chart = dict(_TRAEFIK_CHART) if name == "traefik" else {"name": "CHART", "version": "VERSION"}
    # k3s serves its own copies of charts below the API's address.
    if kind == "HelmChart" and "%{KUBERNETES_API}%" not in str(spec.get("chart")):
        is_archive = str(spec.get("chart")).startswith(("http://", "https://"))
        chart = {
            "name": spec.get("chart") or "CHART",
            "repository": spec.get("repo") or "",
            "version": str(spec.get("version") or ("" if is_archive else "VERSION")),
        }
    unconverted = spec.keys() - _CONVERTED_FIELDS - _VALUE_FIELDS
    try:
        values = _values(spec)
    except yaml.YAMLError, RecursionError:
        values, unconverted = {}, unconverted | (spec.keys() & _VALUE_FIELDS)
    addon = {
        "name": name,
        "namespace": spec.get("targetNamespace") or metadata.get("namespace"),
        "timeout": spec.get("timeout"),
        "chart": {key: value for key, value in {**chart, "values": values}.items() if value},
    }
    note = f" (without {', '.join(sorted(map(str, unconverted)))})" if unconverted else ""
    entry = _format({key: value for key, value in addon.items() if value})
    return f"only k3s acts on it. Add this to the inventory's addons instead{note}: {entry}"


def _values(spec: dict[str, Any]) -> dict[str, Any]:
    """Merge the chart's values. Raises: yaml.YAMLError."""
    text = str(spec.get("valuesContent") or "")
    if any(isinstance(event, yaml.AliasEvent) for event in yaml.parse(text)):
        raise yaml.YAMLError("aliases can expand without limit")
    values = _merge(_mapping(yaml_merges.safe_load(text)), _mapping(spec.get("values")))
    for path, value in _mapping(spec.get("set")).items():
        if "[" in str(path):
            raise yaml.YAMLError("list indexes have no equivalent")
        nested = {"true": True, "false": False}.get(value, value) if isinstance(value, str) else value
        for key in reversed(str(path).replace("\\.", "\0").split(".")):
            nested = {key.replace("\0", "."): nested}
        values = _merge(values, nested)
    return dict(values)


def _merge(base: Any, override: Any) -> Any:
    if not (isinstance(base, dict) and isinstance(override, dict)):
        return override
    return base | {key: _merge(base.get(key), value) for key, value in override.items()}


def _mapping(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _format(addon: Object) -> str:
    """Return one line of YAML. Reports collapse runs of spaces, so those are escaped."""
    return json.dumps(addon, default=str, skipkeys=True).replace("  ", " \\u0020")
