"""Every cloud setting has an example, and the walks' inventories are valid and cover every pair."""

import itertools
import json
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from kubeforge import errors, resources
from kubeforge.config import cloud as cloud_config
from kubeforge.config import images, providers
from kubeforge.inventory import load, model
from kubeforge.objects import manifests
from tests.convergence import pairwise
from tests.convergence.cloud import examples


def schema_paths(prefix: str, kind: msgspec.inspect.Type) -> Iterator[str]:
    if isinstance(kind, msgspec.inspect.VarTupleType):
        kind = kind.item_type
    if isinstance(kind, msgspec.inspect.StructType) and prefix not in examples.EXEMPTIONS:
        for field in kind.fields:
            yield from schema_paths(f"{prefix}.{field.encode_name}", field.type)
    else:
        yield prefix


def load_settings(directory: Path, settings: examples.Settings) -> model.Inventory:
    path = directory / "cloud.yml"
    path.write_text(json.dumps(examples.inventory(settings)))
    return load.load(path)


def test_every_cloud_setting_has_an_example_or_an_exemption() -> None:
    assert set(examples.CLOUDS) == set(providers.CLOUDS)
    settings = {
        *schema_paths("cloud", msgspec.inspect.type_info(cloud_config.CloudSettings)),
        *schema_paths("images.csi", msgspec.inspect.type_info(images.CsiImages)),
    }
    used = set()
    for walk in itertools.chain(*map(examples.walks, examples.CLOUDS)):
        values = walk.settings(walk.last)
        used |= {*values, *(f"cloud.pools.{key}" for pool in values.get("cloud.pools", ()) for key in pool)}
    assert settings - used == set(examples.EXEMPTIONS), "see tests/convergence/cloud/examples.py"


@pytest.mark.parametrize("cloud", examples.CLOUDS)
def test_walks_cover_every_pair_and_change_each_feature_that_can_change(cloud: str) -> None:
    features, walks = examples.features(cloud), examples.walks(cloud)
    rows = [row for walk in walks for row in walk.rows]
    assert pairwise.pairs_in(rows) == examples.possible_pairs(cloud)
    changed = {name for walk in walks for name, _ in walk.last.items() - walk.rows[0].items()}
    assert changed == {name for name, feature in features.items() if feature.change in ("free", "slow")}
    plugins = {walk.settings(row).get("network.plugin") for walk in walks for row in walk.rows}
    assert plugins == {None, "calico", "cilium", "flannel"}


@pytest.mark.parametrize("cloud", examples.CLOUDS)
def test_inventories_are_valid_and_render_the_csi_images(cloud: str, tmp_path: Path) -> None:
    for walk in examples.walks(cloud):
        load_settings(tmp_path, walk.settings(walk.rows[0]))
    for level, expected in (("on", set(examples.CSI_IMAGES.values())), ("off", set())):
        walk = next(walk for walk in examples.walks(cloud) if walk.last["csi"] == level)
        values = manifests.template_values(load_settings(tmp_path, walk.settings(walk.last)), b"", "", "")
        assert expected == {
            container["image"]
            for obj in manifests.render(resources.path("templates/addons"), values)
            if obj["kind"] in ("Deployment", "DaemonSet") and "csi" in obj["metadata"]["name"]
            for container in obj["spec"]["template"]["spec"]["containers"]
        }


@pytest.mark.parametrize("cloud", examples.CLOUDS)
@pytest.mark.parametrize("name", examples.UNSUPPORTED)
def test_features_that_the_walks_omit_are_rejected(cloud: str, name: str, tmp_path: Path) -> None:
    settings, message = examples.UNSUPPORTED[name]
    with pytest.raises(errors.ConfigError, match=message):
        load_settings(tmp_path, {"provider": cloud, **examples.VALUES[cloud].account, **settings})
