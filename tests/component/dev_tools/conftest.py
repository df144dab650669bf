"""One API server with ``--faults`` for the fault injection tests."""

from typing import Any

import pytest

from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)


@pytest.fixture(scope="session")
def apiserver(launcher: Any) -> Any:  # noqa: F811
    return launcher(faults="{}")
