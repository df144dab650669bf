"""The convergence walks cover every setting and every pair of features."""

import itertools

import msgspec
import pytest
import yaml

from kubeforge.config import kubelets, schema
from kubeforge.inventory import load
from scripts.settings_page import iter_setting_fields
from tests.convergence import examples, inventories, workload

SETTINGS = {name for name, _, _ in iter_setting_fields(schema.ClusterSettings)} | {
    f"kubelet.{field.name}" for field in msgspec.structs.fields(kubelets.KubeletSettings)
}
WITH_EXAMPLE = {
    *examples.BASE,
    *(name for feature in examples.FEATURES.values() for name in feature.settings),
    *(f"kubelet.{name}" for feature in examples.FEATURES.values() for name in feature.kubelet),
}
ROWS = [row for rows in inventories.walks().values() for row in rows]


def exempted_by(entry):
    return {name for name in SETTINGS if name == entry or (entry.endswith(".") and name.startswith(entry))}


def test_every_setting_has_an_example_or_an_exemption():
    exempt = {name for entry in examples.EXEMPT for name in exempted_by(entry)}
    assert SETTINGS - WITH_EXAMPLE - exempt == set(), "add them to tests/convergence/examples.py"
    assert not exempt & WITH_EXAMPLE
    assert WITH_EXAMPLE <= SETTINGS and all(map(exempted_by, examples.EXEMPT))


def test_every_two_features_are_on_together_unless_they_conflict():
    pairs = {frozenset(pair) for pair in itertools.combinations(examples.FEATURES, 2)}
    assert {pair for pair in pairs if not any(pair <= row for row in ROWS)} == set(
        map(frozenset, examples.CONFLICTS)
    )


@pytest.mark.parametrize("row", [*ROWS, inventories.most_features()], ids=range(len(ROWS) + 1))
def test_generated_inventory_is_valid(tmp_path, row):
    certificate = workload.create_ca().pair.certificate.decode()
    placeholders = {examples.CA_CERTIFICATE: certificate, examples.MIRROR_HOSTS: ["mirror.example"]}
    (tmp_path / "inventory.yml").write_text(yaml.safe_dump(inventories.build(row, placeholders)))
    assert load.load(tmp_path / "inventory.yml").settings.gateway.enabled == ("gateway" in row)
