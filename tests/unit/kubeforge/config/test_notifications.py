"""The webhook's URL is validated, and stays out of messages, records and support bundles."""

from pathlib import Path

import msgspec
import pytest

from kubeforge.config import notifications, plain_text
from kubeforge.inventory import applied, load
from kubeforge.state import local as states
from kubeforge.support import safe_values

INVENTORY = load.load(Path(__file__).parents[4] / "inventories/local.yml")


def with_url(url):
    settings = notifications.NotificationSettings(webhook_url=url)
    return msgspec.structs.replace(
        INVENTORY, settings=msgspec.structs.replace(INVENTORY.settings, notifications=settings)
    )


@pytest.mark.parametrize("url", ["hooks.example/s3cret", "https://a/s3cret\n", "https://a/{{ s3cret }}"])
def test_invalid_url_is_rejected_without_being_shown(url):
    settings = with_url(url).settings
    problems = [
        *notifications.validate_settings(settings.notifications),
        *plain_text.validate_settings(settings),
    ]
    assert len(problems) == 1 and "s3cret" not in str(problems)


def test_url_is_neither_recorded_nor_bundled_but_its_edit_is_found(tmp_path):
    inventory, state = with_url("https://hooks.example/s3cret-path"), states.ClusterState(tmp_path)
    applied.begin(state, inventory)
    record = applied.read(state)
    assert "s3cret" not in str(record)
    assert applied.fixed_edits(record, with_url("")) == [applied.WEBHOOK]
    assert "s3cret" not in str(safe_values.Filter().filter_settings(inventory.settings))
