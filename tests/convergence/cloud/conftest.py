"""The simulated account of the cloud that a test's parameter `cloud` names."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from tests.component.kubeforge.cloud.conftest import aws, debian_aws  # noqa: F401  (fixtures)
from tests.convergence.cloud import accounts


@pytest.fixture
def account(
    cloud: str, request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[accounts.Account]:
    # The simulated machines' addresses belong to real hosts, so nothing may connect to them.
    monkeypatch.setattr("kubeforge.providers.stacks.provider.wait_for_login", lambda *_: None)
    monkeypatch.setattr("kubeforge.inventory.bastion.missing_tunnel_program", lambda _: "")
    if cloud == "aws":
        opened = accounts.open_aws(request.getfixturevalue("aws"), monkeypatch)
    else:
        opened = {"gcp": accounts.open_gcp, "azure": accounts.open_azure}[cloud](tmp_path, monkeypatch)
    (tmp_path / "backend").mkdir()
    with opened as result:
        site = msgspec.structs.replace(result.site, backend=f"file://{tmp_path / 'backend'}")
        yield msgspec.structs.replace(result, site=site)
