"""Which backend the flags choose, and what choosing it costs."""

import subprocess
import sys
from pathlib import Path

import pytest

from control_plane.apiserver.storage import factory


@pytest.mark.parametrize(
    ("servers", "datastore", "message"),
    [
        pytest.param((), "", "--etcd-servers must be specified", id="neither"),
        pytest.param(("https://a:2379",), "sqlite:///x", "cannot be used together", id="both"),
    ],
)
def test_exactly_one_datastore_must_be_configured(
    servers: tuple[str, ...], datastore: str, message: str
) -> None:
    with pytest.raises(ValueError, match=message):
        factory.create_backend(servers, datastore_url=datastore)


def test_sqlite_datastore_does_not_import_grpc(tmp_path: Path) -> None:
    program = (
        "import sys; from control_plane.apiserver import app; "
        f"app.storage.create_backend(datastore_url='sqlite:///{tmp_path}/x.db'); print('grpc' in sys.modules)"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert result.stdout == "False\n", result.stderr
