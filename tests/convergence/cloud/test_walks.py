"""A cloud account depends only on the last inventory, with Pulumi's real engine and simulated accounts."""

import difflib
import itertools
import os
import random
import re
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kubeforge import errors
from kubeforge.inventory import clouds
from kubeforge.providers import interface
from kubeforge.state import local as states
from tests.component.kubeforge.cloud import conftest, plugin
from tests.convergence.cloud import examples
from tests.convergence.cloud.accounts import Account
from tests.convergence.cloud.admin_host import AdminHost

#: The Automation API leaves the event loops of its threads open.
pytestmark = [
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]
_REFUSAL = "cannot change|cannot be replaced|has no record of"


def assert_same(actual: list[str], expected: list[str]) -> None:
    lines = [
        [part for line in side for part in line.replace(', "', ',\n  "').split("\n")]
        for side in (expected, actual)
    ]
    assert not (difference := list(difflib.unified_diff(*lines, lineterm=""))), "\n".join(difference[:120])


def kill_up(admin: AdminHost, provider: plugin.Plugin, is_due: Callable[[str], bool]) -> None:
    """Run `up`, and kill the engine after the cloud has carried out the first call whose URN `is_due`."""
    once = threading.Lock()

    def hook(phase: str, verb: str, urn: str) -> None:
        if phase == "after" and is_due(urn) and once.acquire(blocking=False):
            conftest.kill_engine(os.getpid())

    with pytest.MonkeyPatch.context() as patch, pytest.raises(errors.ProvisionFailed) as raised:
        patch.setattr(provider, "hook", hook)
        admin.up()
    assert once.locked(), raised.value
    provider.wait_until_idle()


def assert_forbidden_changes_are_refused(admin: AdminHost, account: Account, walk: examples.Walk) -> None:
    last = walk.settings(walk.last, account.site)
    variants = []
    for name, feature in examples.features(walk.cloud).items():
        rows = [{**walk.last, name: level} for level in feature.levels if level != walk.last[name]]
        # KubeForge does not manage the range of an existing network.
        if feature.change == "rejected" and (name, walk.last["existing network"]) != ("network", "on"):
            variants += [
                walk.settings(row, account.site) for row in rows if examples.is_allowed(walk.cloud, row)
            ]
    without_zones = {path: value for path, value in last.items() if not path.endswith(".zones")}
    if (walk.cloud, walk.last["existing network"]) != ("aws", "on"):
        variants.append(without_zones | {"cloud.region": examples.VALUES[walk.cloud].other_region})
    if walk.last["existing network"] == "on":
        other_subnets = [f"{subnet}0" for subnet in account.site.private]
        variants.append(
            last | {"cloud.existing.private": other_subnets, "cloud.existing.public": other_subnets}
        )
    for settings in variants:
        admin.write(settings)
        with pytest.raises(errors.ProvisionFailed, match=_REFUSAL):
            admin.up()
        assert account.provider.calls == []
    admin.write(last)


def walk_parameters(*, changes: bool) -> list[Any]:
    return [
        pytest.param(cloud, walk, id=f"{cloud}-{walk.number}")
        for cloud in examples.CLOUDS
        for walk in examples.walks(cloud)
        if bool(walk.first) == changes
    ]


@pytest.mark.parametrize(("cloud", "walk"), walk_parameters(changes=True))
def test_changed_cluster_equals_a_new_one_and_down_leaves_nothing(
    account: Account, walk: examples.Walk, tmp_path: Path
) -> None:
    """Each step runs from a new directory, and with a bastion the update is also killed once."""
    directories = (tmp_path / f"admin-{number}" for number in itertools.count())
    calls, admin, before = account.provider.calls, AdminHost(next(directories)), account.normalized()
    admin.write(walk.settings(walk.rows[0], account.site))
    admin.up()
    api_host = admin.outputs.api_host

    admin = admin.colleague(next(directories))
    admin.write(walk.settings(walk.last, account.site))
    calls.clear()
    assert admin.plan() and not calls
    if walk.last["access"] == "bastion":
        count = random.Random(examples.SEED).randint(1, 10)
        kill_up(admin, account.provider, lambda _: len(calls) >= count)
    admin.up()
    assert calls and admin.outputs.api_host == api_host
    changed = account.normalized(admin.outputs)

    admin = admin.colleague(next(directories))
    calls.clear()
    assert admin.plan() == ()
    admin.up()
    assert calls == []

    # The key names the stack and Azure's resource group, so the new cluster gets the same one.
    key = clouds.ssh_key_path(admin.state).read_bytes()
    admin.colleague(next(directories)).down()
    assert_same(account.normalized(), before)

    admin = AdminHost(next(directories))
    admin.write(walk.settings(walk.last, account.site))
    states.write_atomic(clouds.ssh_key_path(admin.state), key)
    admin.up()
    assert_same(changed, account.normalized(admin.outputs))


@pytest.mark.parametrize(("cloud", "walk"), walk_parameters(changes=False))
@pytest.mark.long
def test_new_cluster_refuses_forbidden_changes_and_down_leaves_nothing(
    account: Account, walk: examples.Walk, tmp_path: Path
) -> None:
    admin, before = AdminHost(tmp_path / "admin"), account.normalized()
    admin.write(walk.settings(walk.last, account.site))
    if walk == next(
        other for other in examples.walks(walk.cloud) if not other.first and other.last["dns"] == "on"
    ):
        # The record is outside the cluster's network, where nothing else would reveal a forgotten one.
        kill_up(admin, account.provider, lambda urn: bool(re.search(":Record(Set)?::", urn)))
    admin.up()
    assert len(account.normalized()) > len(before)
    account.provider.calls.clear()
    assert_forbidden_changes_are_refused(admin, account, walk)
    admin.down()
    assert_same(account.normalized(), before)


@pytest.mark.parametrize("cloud", ["gcp"])
@pytest.mark.parametrize("backend", ["off", "on"])
def test_directory_with_a_part_of_the_state_changes_nothing(
    account: Account, backend: str, tmp_path: Path
) -> None:
    settings = {
        "name": "prod",
        "provider": "gcp",
        **examples.VALUES["gcp"].account,
        "cloud.control_plane.count": 1,
    }
    admin = AdminHost(tmp_path / "admin")
    admin.write(settings | examples.features("gcp", account.site)["backend"].levels[backend])
    admin.up()
    account.provider.calls.clear()
    if backend == "on":
        # A CI runner has the backend and its passphrase, but no state directory and so a new SSH key.
        other = AdminHost(tmp_path / "runner")
        other.path.write_text(admin.path.read_text())
        passphrase = (clouds.cloud_directory(admin.state) / "passphrase").read_bytes()
        states.write_atomic(clouds.cloud_directory(other.state) / "passphrase", passphrase)
        commands, message = [other.plan, other.up], "another state directory"
    else:
        # Without a passphrase, the control plane's copy of the state lacks Pulumi's.
        other = admin.colleague(tmp_path / "colleague", sealed=False)
        commands, message = [other.plan, other.up, other.down], "has no record of"
    for command in commands:
        with pytest.raises((errors.ProvisionFailed, interface.ProvisionError), match=message):
            command()
    assert account.provider.calls == []
