"""Downloads remote charts for the air gap file. Without such a file, Helm downloads them itself."""

import shutil
import subprocess
from pathlib import Path

from kubeforge import errors
from kubeforge.config import addons
from kubeforge.software.bundle import cache

_TIMEOUT_SECONDS = 600


def fetch_chart(chart: addons.ChartSettings, store: cache.Cache) -> Path:
    """Return the chart's archive. Helm uses the user's repositories and credentials.

    Raises: errors.BundleError.
    """
    name = " ".join(["the chart", chart.name, chart.version]).strip()
    name += f" from {chart.repository}" if chart.repository else ""

    def pull(directory: Path) -> None:
        if shutil.which("helm") is None:
            raise errors.BundleError(
                f"{name} needs helm, which is not on the PATH", hint="install it: https://helm.sh/docs/intro"
            )
        command = ["helm", "pull", f"--destination={directory}"]
        command += [f"--repo={chart.repository}"] if chart.repository else []
        command += [f"--version={chart.version}"] if chart.version else []
        try:
            result = subprocess.run(
                [*command, "--", chart.name],
                capture_output=True,
                stdin=subprocess.DEVNULL,
                check=False,
                timeout=_TIMEOUT_SECONDS,
            )
        except subprocess.TimeoutExpired as error:
            raise errors.BundleError(f"cannot download {name} within {_TIMEOUT_SECONDS} seconds") from error
        archives = [path for path in directory.iterdir() if path.is_file()]
        if result.returncode or len(archives) != 1:
            reason = " ".join(result.stderr.decode(errors="replace").split()).rpartition("Error: ")[2]
            raise errors.BundleError(
                f"cannot download {name}: {reason or 'Helm wrote no archive'}",
                hint="check its name and version, and set https_proxy if this computer needs one",
            )
        archives[0].rename(directory / "chart.tgz")

    key = [chart.repository, chart.name, chart.version]
    return store.get_or_fetch("charts", key, pull, name=name) / "chart.tgz"
