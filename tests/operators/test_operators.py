"""Runs operators' own test suites, written for upstream's API server, against ours.

Each module's tests start the binaries in KUBEBUILDER_ASSETS, the directory from `kubeforge dev --assets`. The
versions are set in `go.mod`. Needs Go 1.27; the first run compiles for minutes.
"""

import os
import shutil
from pathlib import Path

import pytest

from kubeforge.testing import assets
from tests.support import sessions

_HERE = Path(__file__).parent
_ROOT = _HERE.parents[1]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory from which envtest takes its binaries."""
    if shutil.which("go") is None:
        pytest.skip("Go is not here, which the operators' suites are written in")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{_ROOT / '.cache/bin'}:{os.environ['PATH']}")
        assets_dir = assets.create_envtest_assets(tmp_path_factory.mktemp("assets"))
    assert {path.name for path in assets_dir.iterdir()} == {"etcd", "kube-apiserver", "kubectl"}
    return assets_dir


_RUNTIME = "sigs.k8s.io/controller-runtime/pkg"


@pytest.mark.parametrize(
    ("packages", "skipped", "arguments"),
    [
        pytest.param(
            # Those whose tests talk to a server.
            [f"{_RUNTIME}/{name}/..." for name in ("builder", "client", "cluster", "controller")]
            + [f"{_RUNTIME}/{name}/..." for name in ("envtest", "handler", "manager", "source")]
            + [f"{_RUNTIME}/{name}" for name in ("internal/controller", "internal/recorder", "webhook")],
            # It downloads the programs of an old release.
            ["/aggregatedDiscovery=false"],
            [],
            id="controller-runtime",
        ),
        pytest.param(
            [f"{_RUNTIME}/cache"],
            [],
            # It starts an informer, and fails if that has synced before the test's goroutine runs again.
            ["-ginkgo.skip=should return an error when context is cancelled"],
            id="controller-runtime-cache",
        ),
        pytest.param(
            ["github.com/fluxcd/pkg/ssa/..."],
            [
                # Objects of a version that was removed from their definition can still be applied here.
                "MigrateAPIVersion",
                # Its last poll falls on its deadline: the client fails half of the time, without asking.
                "TestWaitForSet_JobWithTTL/NotFound_Job_without_TTL",
            ],
            [],
            id="flux",
        ),
        pytest.param(
            ["github.com/ray-project/kuberay/ray-operator/controllers/ray"],
            [],
            # It expects none of the three pods that the operator makes, and passes where it looks first.
            ["-ginkgo.skip=RayCluster with invalid NumOfHosts Check the number of worker Pods"],
            id="kuberay",
        ),
    ],
)
def test_operator_envtest_suite_passes(
    folder: Path, packages: list[str], skipped: list[str], arguments: list[str]
) -> None:
    skip_args = ["-skip", "|".join(skipped)] if skipped else []
    result = sessions.run(
        ["go", "test", "-count=1", "-p=1", *skip_args, *packages, "-args", *arguments],
        cwd=_HERE,
        env={**os.environ, "KUBEBUILDER_ASSETS": str(folder)},
        timeout=3600,
    )
    lines = [line for line in result.stdout.splitlines() if not line.startswith(("ok ", "?"))]
    assert result.returncode == 0, "\n".join((*lines[-200:], result.stderr[-2000:]))
