"""Imports the Helm charts of a k0s configuration as add-ons; pure. Source: k0s's docs/helm-charts.md."""

from __future__ import annotations

import yaml

from kubeforge import errors
from kubeforge.inventory.importers.result import Settings, put
from kubeforge.inventory.importers.tracking import Tracked


def addons(helm: Tracked) -> list[Settings]:
    """Return the add-ons in the order in which k0s installs them. Raises: errors.ConfigError."""
    public = {}
    for repository in helm["repositories"].items():
        if any(repository[key] for key in ("username", "certFile", "caFile")):
            repository.reject("add this private repository with `helm repo add`")
        else:
            public[str(repository["name"].value)] = repository
    charts = [one for one in helm["charts"].items() if one["name"] and one["chartname"]]
    return [_addon(one, public) for one in sorted(charts, key=_position)]


def _position(chart: Tracked) -> tuple[int, str]:
    order = chart["order"]
    return order.scalar() if isinstance(order.value, int) else 0, chart["name"].text()


def _addon(chart: Tracked, repositories: dict[str, Tracked]) -> Settings:
    name = chart["chartname"].text()
    repository, _, inner = name.partition("/")
    found: Settings = {"name": chart["name"].text()}
    put(found, "namespace", chart["namespace"].text())
    put(found, "timeout", str(chart["timeout"].scalar() or ""))
    if repository in repositories and inner and "/" not in inner:
        repositories[repository]["name"].text()
        put(found, "chart.repository", repositories[repository]["url"].text())
        name = inner
    put(found, "chart.name", name)
    put(found, "chart.version", chart["version"].text())
    try:
        put(found, "chart.values", yaml.safe_load(chart["values"].text()))
    except yaml.YAMLError as error:
        reason = " ".join(str(error).split())
        raise errors.ConfigError(
            [f"the values of chart {found['name']} are not valid YAML: {reason}"]
        ) from error
    return found
