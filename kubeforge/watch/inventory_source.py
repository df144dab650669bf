"""Supplies the inventory to watch: pulls its git checkout, and keeps the last valid version."""

import contextlib
from collections.abc import Callable

from kubeforge import errors
from kubeforge.addons import sources
from kubeforge.config import software
from kubeforge.inventory import model, upstream
from kubeforge.paths import expand_home
from kubeforge.software.bundle import scheduler_plugins
from kubeforge.watch import git_checkout

PULL_SECONDS = 60.0
"""Seconds between checks for others' changes to the inventory in git and to the remote state."""


class InventorySource:
    """`report` receives a topic with its error, or with None after a success."""

    def __init__(
        self,
        load: Callable[[], model.Inventory],
        report: Callable[[str, errors.KubeforgeError | None], None],
    ) -> None:
        self._load = load
        self._report = report
        self._next_pull_at = 0.0
        self.last_valid: model.Inventory | None = None

    def read(self, now: float) -> model.Inventory | None:
        """Return the current inventory, or the last valid one while it has errors."""
        if self.last_valid and now >= self._next_pull_at:
            self._next_pull_at = now + PULL_SECONDS
            self._pull(self.last_valid)
        try:
            self.last_valid = self._load()
            self._report("inventory", None)
        except errors.KubeforgeError as error:
            self._report("inventory", error)
        return self.last_valid

    def _pull(self, inventory: model.Inventory) -> None:
        try:
            if git_checkout.has_upstream(inventory.path):
                git_checkout.pull(inventory.path)
            self._report("pull", None)
        except errors.KubeforgeError as error:
            self._report("pull", error)


def local_files_fingerprint(inventory: model.Inventory) -> str:
    """Return a text that changes with add-ons, image archives, scheduler plugins and upstream's binaries."""
    settings, stamps = inventory.settings, []
    components = {
        name for node in inventory.cluster for name in upstream.upstream_components(inventory, node)
    }
    binaries = [
        f"{settings.upstream.path}/{directory}/{name}"
        for directory in (".", *software.ARCHITECTURES.values())
        for name in sorted(components)
        if settings.upstream.path
    ]
    air_gap = filter(None, [settings.software.air_gap])
    for name in (*settings.images.archives, *settings.scheduler.plugins, *binaries, *air_gap):
        path = inventory.path.parent / expand_home(name)
        with contextlib.suppress(OSError):  # The run reports a missing file.
            for file in scheduler_plugins.source_files(path) if path.is_dir() else [path]:
                if any(part.startswith(".") for part in file.relative_to(path).parts):
                    continue  # such as the state directory, or a tool's cache
                status = file.stat()  # Archives are too large to be read in every scan.
                stamps.append((file.name, status.st_size, status.st_mtime_ns))
    return repr((sources.local_files_digest(inventory), stamps))
