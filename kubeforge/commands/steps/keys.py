"""Creates and renews keys and certificates, and starts encrypting Secrets."""

from kubeforge import api_session
from kubeforge.change.step import Change, Context, Item, Step, pluralize, with_items
from kubeforge.commands import decision, limited_runs, new_machines, role_preview, roles
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Bootstrap, Changed, Machines, inventory_of
from kubeforge.inventory import applied
from kubeforge.inventory.model import Inventory
from kubeforge.membership import credentials
from kubeforge.pki import issuing
from kubeforge.preflight import kubelet_certificates
from kubeforge.providers import provisioning
from kubeforge.remote_state import renewals
from kubeforge.rollout import lasting_changes
from kubeforge.rotation import credential_renewal
from kubeforge.state import journal
from kubeforge.state import local as states


class Keys(Change, frozen=True, kw_only=True):
    moving: tuple[str, ...] = ()


class IssueKeys(Step[Observed, Keys]):
    name = "pki"

    def plan(self, wanted: Inventory, observed: Observed) -> Keys:
        return Keys(moving=tuple(member.name for member in decision.membership_of(observed).moving))

    def preview(self, change: Keys, context: Context) -> Change:
        wanted, state, items = inventory_of(context), context.state, []
        inventory = role_preview.with_known_addresses(wanted)
        if len(inventory.machines) < len(wanted.machines):
            text = "issue the certificates that name the new machines, once their addresses are known"
            items.append(Item("certificate", text))
        if items and not context.results[Machines].facts:
            return with_items(change, items)
        if (state.ansible_dir / "inventory.yml").exists():
            renewals.import_renewed_certificates(
                provisioning.with_connections(inventory, state), state, context.now
            )
        return with_items(
            change, (*items, *map(describe, issuing.run(inventory, state, context.now).changes))
        )

    def run(self, change: Keys, context: Context) -> str:
        machines, state, now = context.results[Machines], context.state, context.now
        inventory, facts = machines.inventory, machines.facts
        if state.is_new_cluster:
            states.write_atomic(state.uninitialized_marker, "")
        applied.begin(state, inventory)
        lasting_changes.record(inventory, state, facts, change.moving)
        renewals.import_renewed_certificates(inventory, state, now)
        in_scope = limited_runs.machines_within_limit(inventory, context.scope)
        new_machines.revoke_predecessors(context, in_scope, facts, has_api=not change.moving)
        credentials.readmit(state, [machine.name for machine in in_scope.machines])
        credentials.delete_revoked_kubelet_certificates(in_scope, state, facts)
        joining = kubelet_certificates.nodes_needing_bootstrap(inventory, facts, state, now)
        result = issuing.run(inventory, state, now, joining=joining, may_start_encrypting=False)
        if result.encrypts_later and context.scope.limit:
            context.warn("Secrets are encrypted only after a run of kubeforge up without --limit")
        context.warn(*result.warnings)
        context.results.add(Bootstrap(result.bootstrap_token), Changed(otherwise=len(result.changes)))
        return f"{pluralize(len(result.changes), 'file')} changed"


def describe(change: issuing.Change) -> Item:
    subject = change.path or f"the keys of {change.machine}"
    return Item(
        "certificate", f"{change.action} {subject} ({change.reason})", change.machine, action=change.action
    )


class StartEncrypting(Step[Observed, Change]):
    """Lets the API servers encrypt Secrets, now that all of them can read what the others write."""

    name = "encryption"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        return Change() if observed.starts_encrypting and observed.request.scope.limit is None else None

    def run(self, change: Change, context: Context) -> str:
        issuing.run(inventory_of(context), context.state, context.now)
        roles.publish_state(context)
        return roles.roll_out(context)


class EncryptSecrets(Step[Observed, Change]):
    """Rewrites the Secrets from before the encryption. Every `up` repeats this until all are done."""

    name = "encrypt_secrets"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        if observed.has_unencrypted_secrets and observed.request.scope.limit is None:
            return Change(items=(Item("other", "rewrite all Secrets, to encrypt the existing ones"),))
        return None

    def run(self, change: Change, context: Context) -> None:
        state, rejected = context.state, list[str]()
        if issuing.starts_encrypting(inventory_of(context), state):
            return  # The API servers would store them unencrypted again.
        context.report("rewriting the Secrets")
        api_session.run(state, lambda api: credential_renewal.rewrite_secrets(api, rejected))
        if rejected:
            # Usually a webhook or a policy, which must not keep the rest of the inventory from being applied.
            context.warn(
                f"{len(rejected)} Secrets stay unencrypted, because the API rejects their update; allow it, "
                f"and run kubeforge up again. The first is {rejected[0]}"
            )
        else:
            states.write_atomic(state.encrypted_secrets_marker, "")
            context.warn(*journal.share(state))
