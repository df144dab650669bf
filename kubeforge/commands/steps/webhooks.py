"""Removes the admission webhooks of add-ons that would fail the run before it reaches the add-ons."""

from kubeforge.addons import webhook_cleanup
from kubeforge.change.step import Change, Context, Step
from kubeforge.commands.observation import Observed
from kubeforge.inventory.model import Inventory


class StaleWebhooks(Change, frozen=True, kw_only=True):
    webhooks: tuple[webhook_cleanup.Webhook, ...]


class ClearWebhooks(Step[Observed, StaleWebhooks]):
    name = "webhooks"

    def plan(self, wanted: Inventory, observed: Observed) -> StaleWebhooks | None:
        return StaleWebhooks(webhooks=observed.webhooks) if observed.webhooks else None

    def run(self, change: StaleWebhooks, context: Context) -> str:
        removed = webhook_cleanup.delete_broken_webhooks(change.webhooks, context.state)
        for line in removed:
            context.reporter.note(line)
        return f"{len(removed)} removed"
