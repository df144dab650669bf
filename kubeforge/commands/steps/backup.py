"""Takes a backup, unless the target has a recent one of these control-plane machines and keys."""

from kubeforge.backups import scheduled
from kubeforge.change.step import Change, Context, Step
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import inventory_of
from kubeforge.inventory.model import Inventory


class BackUp(Step[Observed, Change]):
    name = "backup"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        return Change() if wanted.settings.backup.schedule else None

    def run(self, change: Change, context: Context) -> str:
        inventory, limit = inventory_of(context), context.scope.limit
        files = scheduled.take_due_backups(inventory, context.state, context.reporter.step, limit)
        return ", ".join(files) or "none is due"
