"""Draws a cluster's machines and network as SVG. No I/O.

There is a column for each zone, or one outside a cloud, and a row for each role or pool. The API's load
balancer is at the top.
"""

from collections.abc import Sequence
from html import escape

import msgspec

from kubeforge.config import cloud, cloud_layout
from kubeforge.inventory import clouds, hybrid, model

_BOX_SIZE, _GAP, _HEADER_HEIGHT = (168, 46), 12, 30
_MARGIN = 24
_TITLES = {
    "balancer": "API",
    "bastion": "bastion",
    "load_balancer": "load balancers",
    "etcd": "etcd",
    "control_plane": "control plane",
    "workers": "workers",
}
_COLOURS = {
    "balancer": "#fde68a",
    "bastion": "#fecaca",
    "load_balancer": "#fde68a",
    "etcd": "#ddd6fe",
    "control_plane": "#bfdbfe",
    "workers": "#bbf7d0",
}


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """A box in the diagram. `column` is a zero-based zone index, and None spans all columns."""

    title: str
    text: str
    role: str
    row: str
    column: int | None


def draw_topology_svg(inventory: model.Inventory, existing: Sequence[cloud.CloudMachine] = ()) -> str:
    """Return the diagram as SVG. `existing` lists the cloud machines that exist."""
    columns, nodes = (
        _cloud_diagram_nodes(inventory, existing)
        if clouds.is_cloud_provider(inventory.settings)
        else _inventory_diagram_nodes(inventory)
    )
    return _render_svg(inventory.settings.name, columns, nodes)


def _cloud_diagram_nodes(
    inventory: model.Inventory, existing_machines: Sequence[cloud.CloudMachine]
) -> tuple[tuple[str, ...], list[Node]]:
    settings = inventory.settings
    zones = cloud_layout.effective_zones(settings.provider, settings.cloud)
    nodes = []
    if settings.cloud.api_load_balancer == "cloud":
        api = f"{inventory.settings.api.host or 'load balancer'}:{settings.api.port}"
        nodes.append(Node(title="load balancer", text=api, role="balancer", row="balancer", column=None))
    for spec in cloud_layout.plan_machines(settings.provider, settings.cloud, existing_machines):
        inventory_machine = inventory.find_machine(spec.name)
        details = [
            spec.size,
            "spot" if spec.spot else "",
            inventory_machine.address if inventory_machine else "",
        ]
        row = f"pool {spec.pool}" if spec.pool else spec.group
        text = " ".join(filter(None, details))
        nodes.append(Node(title=spec.name, text=text, role=spec.group, row=row, column=spec.zone))
    nodes += [
        Node(title=machine.name, text=machine.address, role="workers", row="outside the cloud", column=None)
        for machine in inventory.machines
        if hybrid.is_outside_cloud(machine)
    ]
    return zones, nodes


def _inventory_diagram_nodes(inventory: model.Inventory) -> tuple[tuple[str, ...], list[Node]]:
    nodes = []
    if inventory.settings.api.vip:
        title = "virtual IP"
        nodes.append(Node(title=title, text=inventory.api_url, role="balancer", row="balancer", column=None))
    for role in ("load_balancer", "etcd", "control_plane", "workers"):
        if role == "etcd" and not inventory.machines_in_group("etcd"):
            continue
        nodes += [
            Node(title=machine.name, text=machine.address, role=role, row=role, column=0)
            for machine in getattr(inventory, role)
        ]
    return ("machines",), nodes


def _render_svg(name: str, columns: Sequence[str], nodes: Sequence[Node]) -> str:
    rows = list(dict.fromkeys(node.row for node in nodes))
    rows.sort(key=lambda row: list(_TITLES).index(row) if row in _TITLES else len(_TITLES))
    # In a single column, machines are side by side. In zone columns they are stacked.
    boxes_per_row = 3 if len(columns) == 1 else 1
    cell = boxes_per_row * (_BOX_SIZE[0] + _GAP) + _GAP
    width = 2 * _MARGIN + len(columns) * (cell + _GAP) - _GAP
    parts: list[str] = []
    top = _MARGIN + _HEADER_HEIGHT
    zone_top = 0
    for row in rows:
        row_nodes = [node for node in nodes if node.row == row]
        spans_columns = all(node.column is None for node in row_nodes)
        if not spans_columns and not zone_top:
            zone_top = top
            top += _HEADER_HEIGHT
        parts.append(_svg_text(_MARGIN + _GAP, top + 14, _TITLES.get(row, row), "row"))
        top += 22
        count_by_column = [0] * len(columns)
        for node in row_nodes:
            column = node.column or 0
            position = count_by_column[column]
            count_by_column[column] += 1
            left = (
                _MARGIN + column * (cell + _GAP) + _GAP + (position % boxes_per_row) * (_BOX_SIZE[0] + _GAP)
            )
            box_width = width - 2 * (_MARGIN + _GAP) if node.column is None else _BOX_SIZE[0]
            parts.append(
                _svg_box(left, top + (position // boxes_per_row) * (_BOX_SIZE[1] + _GAP), box_width, node)
            )
        lines = max(-(-count // boxes_per_row) for count in count_by_column)
        top += lines * (_BOX_SIZE[1] + _GAP)
    bottom = top + _GAP
    frames = [
        f'<rect class="zone" x="{_MARGIN + number * (cell + _GAP)}" y="{zone_top}" width="{cell}" '
        f'height="{bottom - zone_top}" rx="8"/>'
        + _svg_text(_MARGIN + number * (cell + _GAP) + _GAP, zone_top + 20, title, "zone-title")
        for number, title in enumerate(columns)
    ]
    height = bottom + _MARGIN
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
            f'viewBox="0 0 {width} {height}" role="img">',
            f"<title>Cluster {escape(name)}</title>",
            "<style>text{font:12px sans-serif;fill:#1f2937}.title{font-size:18px;font-weight:bold}"
            ".name,.zone-title{font-weight:bold}.row{fill:#6b7280}"
            ".zone{fill:#f9fafb;stroke:#d1d5db}.box{stroke:#9ca3af}</style>",
            f'<rect width="{width}" height="{height}" fill="#ffffff"/>',
            _svg_text(_MARGIN, _MARGIN + 8, f"Cluster {name}", "title"),
            *frames,
            *parts,
            "</svg>",
            "",
        ]
    )


def _svg_box(left: int, top: int, width: int, node: Node) -> str:
    return (
        f'<g><rect class="box" x="{left}" y="{top}" width="{width}" height="{_BOX_SIZE[1]}" rx="6" '
        f'fill="{_COLOURS[node.role]}"/>'
        + _svg_text(left + 10, top + 19, node.title, "name")
        + _svg_text(left + 10, top + 36, node.text, "text")
        + "</g>"
    )


def _svg_text(left: int, top: int, content: str, css_class: str) -> str:
    return f'<text class="{css_class}" x="{left}" y="{top}">{escape(content)}</text>'
