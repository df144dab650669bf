"""Imports the Helm charts of a k0s configuration as add-ons; pure. Source: k0s's docs/helm-charts.md."""

from typing import Any

import yaml

from kubeforge import errors
from kubeforge.inventory import scalar_text, yaml_reader
from kubeforge.inventory.importers.result import Settings, set_nested_value
from kubeforge.inventory.importers.tracking import TrackedValue


def charts_to_addons(helm: TrackedValue) -> list[Settings]:
    """Return the add-ons in the order in which k0s installs them. Raises: errors.ConfigError."""
    public_repositories = {}
    for repository in helm["repositories"].items():
        if any(repository[key] for key in ("username", "certFile", "caFile")):
            repository.reject("add this private repository with `helm repo add`")
        else:
            public_repositories[str(repository["name"].value)] = repository
    charts = [chart for chart in helm["charts"].items() if chart["name"] and chart["chartname"]]
    return [_chart_to_addon(chart, public_repositories) for chart in sorted(charts, key=_install_order_key)]


def _install_order_key(chart: TrackedValue) -> tuple[int, str]:
    install_order = chart["order"]
    return install_order.read_scalar() if isinstance(install_order.value, int) else 0, chart[
        "name"
    ].read_text()


def _chart_to_addon(chart: TrackedValue, repositories: dict[str, TrackedValue]) -> Settings:
    name = chart["chartname"].read_text()
    repository, _, chart_name = name.partition("/")
    addon: Settings = {"name": chart["name"].read_text()}
    set_nested_value(addon, "namespace", chart["namespace"].read_text())
    set_nested_value(addon, "timeout", str(chart["timeout"].read_scalar() or ""))
    if repository in repositories and chart_name and "/" not in chart_name:
        repositories[repository]["name"].read_text()
        set_nested_value(addon, "chart.repository", repositories[repository]["url"].read_text())
        name = chart_name
    set_nested_value(addon, "chart.name", name)
    set_nested_value(addon, "chart.version", chart["version"].read_text())
    try:
        set_nested_value(
            addon,
            "chart.values",
            yaml_reader.load_with_nodes(
                chart["values"].read_text(), lambda root: scalar_text.retag(root, Any)
            ),
        )
    except yaml.YAMLError as error:
        reason = " ".join(str(error).split())
        raise errors.ConfigError(
            [f"the values of chart {addon['name']} are not valid YAML: {reason}"]
        ) from error
    return addon
