"""The cluster diagram is well-formed and shows every machine in the right place."""

from pathlib import Path
from xml.etree import ElementTree

import pytest

from kubeforge.cli import main
from kubeforge.commands import topology
from kubeforge.inventory import load

SHIPPED = Path(__file__).parents[4] / "inventories"
_SVG = "{http://www.w3.org/2000/svg}"
CLOUD = """\
all:
  vars:
    kubeforge:
      name: prod
      provider: gcp
      cloud:
        region: europe-west3
        project: mine
        pools:
          - {name: web, count: 4}
          - {name: cheap, count: 1, spot: true, size: e2-standard-4, zones: [europe-west3-c]}
"""


def box_positions(picture: str) -> dict[str, tuple[float, float]]:
    """The positions of the boxes by name. No two may overlap."""
    root = ElementTree.fromstring(picture)
    positions = {}
    spans: list[tuple[float, float, float, float]] = []
    for group in root.iter(f"{_SVG}g"):
        frame = group.find(f"{_SVG}rect")
        name = group.find(f"{_SVG}text")
        assert frame is not None and name is not None
        left, top, width, high = (float(frame.attrib[key]) for key in ("x", "y", "width", "height"))
        assert left + width <= float(root.attrib["width"]) and top + high <= float(root.attrib["height"])
        for span in spans:
            is_disjoint = (
                left >= span[2] or span[0] >= left + width or top >= span[3] or span[1] >= top + high
            )
            assert is_disjoint, f"{name.text} lies over another"
        spans.append((left, top, left + width, top + high))
        positions[str(name.text)] = (left, top)
    return positions


def test_topology_graph_groups_cloud_machines_by_zone(tmp_path: Path) -> None:
    path = tmp_path / "cloud.yml"
    path.write_text(CLOUD)
    picture = topology.draw_topology_svg(load.load(path))
    positions = box_positions(picture)
    assert set(positions) == {
        "load balancer",
        *("cp1", "cp2", "cp3", "bastion", "cheap-1"),
        *(f"web-{number}" for number in (1, 2, 3, 4)),
    }
    column = {name: position[0] for name, position in positions.items()}
    assert column["cp1"] == column["web-1"] == column["web-4"] < column["cp2"] < column["cp3"]
    assert column["cheap-1"] == column["cp3"]
    assert all(zone in picture for zone in ("europe-west3-a", "europe-west3-b", "europe-west3-c"))
    assert "e2-standard-4 spot" in picture


@pytest.mark.parametrize("name", ["local.yml", "single.yml"])
def test_topology_graph_shows_every_existing_machine(name: str) -> None:
    inventory = load.load(SHIPPED / name)
    positions = box_positions(topology.draw_topology_svg(inventory))
    assert {machine.name for machine in inventory.machines} <= set(positions)


def test_graph_command_writes_to_file_or_stdout(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "cloud.yml"
    path.write_text(CLOUD)
    assert main.run(["graph", "-i", str(path)]) == 0
    printed = capsys.readouterr().out
    assert main.run(["graph", "-i", str(path), "-o", str(tmp_path / "out.svg")]) == 0
    assert (tmp_path / "out.svg").read_text() == printed
    assert main.run(["graph", "-i", str(path), "-o", str(tmp_path / "no" / "out.svg")]) == 3
