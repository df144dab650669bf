"""``null`` in a configuration file means the same as leaving the field out."""

import msgspec
import pytest

from control_plane.component_base import configfile, kubelet_configuration
from control_plane.component_base.flags import UsageError


class Item(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    values: tuple[str, ...] = ()


class File(msgspec.Struct, forbid_unknown_fields=True):
    items: tuple[Item, ...] = ()


def test_null_fields_of_a_configuration_file_get_their_defaults() -> None:
    assert configfile.decode({"items": None}, File, "file") == File()
    assert configfile.decode({"items": [{"name": "a", "values": None}]}, File, "file") == File((Item("a"),))


@pytest.mark.parametrize("body", [{"items": [{"name": None}]}, {"itemz": None}])
def test_null_does_not_hide_a_required_or_misspelled_field(body) -> None:
    with pytest.raises(UsageError):
        configfile.decode(body, File, "file")


def test_nested_null_fields_of_the_kubelet_configuration_get_their_defaults() -> None:
    document = {"authentication": {"webhook": None, "anonymous": {"enabled": None}}}
    assert kubelet_configuration.read(document) == kubelet_configuration.read(
        {"authentication": {"anonymous": {}}}
    )
