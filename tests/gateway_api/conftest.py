import json
import subprocess
from pathlib import Path

import pytest


@pytest.fixture(scope="session")
def upstream_crd_directory() -> Path:
    """The CRDs of the Gateway API release in `go.mod`, with one subdirectory for each channel."""
    command = ["go", "mod", "download", "-json", "sigs.k8s.io/gateway-api"]
    output = subprocess.check_output(command, cwd=Path(__file__).parent, timeout=300)
    return Path(json.loads(output)["Dir"]) / "config" / "crd"
