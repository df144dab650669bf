from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.component.gateway.ingress_environment import IngressEnvironment
from tests.component.gateway.proxy import Proxy
from tests.component.live_apiserver import launcher  # noqa: F401  (a fixture)


@pytest.fixture(scope="module")
def ingress_env(launcher: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[IngressEnvironment]:  # noqa: F811
    server = launcher()
    ingress = IngressEnvironment(server, tmp_path_factory.mktemp("gateway"))
    try:
        ingress.start()
        yield ingress
    finally:
        ingress.close()
        server.stop()


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[Proxy]:
    running_proxy = Proxy(tmp_path)
    yield running_proxy
    running_proxy.close()
