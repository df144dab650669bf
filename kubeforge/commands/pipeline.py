"""The stages of `kubeforge up` in order.

Each stage takes the earlier results and adds its own immutable one. All are idempotent, so the next run
finishes an interrupted one.
"""

from collections.abc import Callable

import msgspec

from kubeforge import api_session, errors, waiting
from kubeforge.change import consent
from kubeforge.commands import address_changes, installation, preparation, volume_recovery
from kubeforge.commands.context import Context as Context
from kubeforge.commands.context import Outcome as Outcome
from kubeforge.commands.context import update_outcome
from kubeforge.health import public_ports
from kubeforge.inventory import applied, model
from kubeforge.state import journal


class Stage(msgspec.Struct, frozen=True):
    """One step of the pipeline.

    `run` returns the outcome with its result added, and `note` summarizes it. A stage is skipped silently
    if it is not `needed` for the inventory, or is no step of the plan.
    """

    name: str
    run: Callable[[Context, Outcome], Outcome]
    note: Callable[[Outcome], str]
    needed: Callable[[Outcome], bool] = lambda outcome: True


def _has_files_or_provider(outcome: Outcome) -> bool:
    settings = outcome.inventory.settings
    return (
        bool(settings.addons or settings.images.archives or settings.software.air_gap)
        or settings.provider != "none"
    )


def _pluralize(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def _converge_summary(outcome: Outcome) -> str:
    counts = outcome.converge.changed if outcome.converge else {}
    return "changed: " + (
        ", ".join(f"{name}={count}" for name, count in counts.items() if count) or "nothing"
    )


def _images_summary(outcome: Outcome) -> str:
    count = sum(len(node.images) for node in (*outcome.images, *outcome.pushed_images))
    return f"{_pluralize(count, 'image')} sent"


def _removal_stage(name: str, stops: str) -> Stage:
    return Stage(
        name,
        lambda context, outcome: installation.remove_features(context, outcome, stops),
        _converge_summary,
    )


def _moves_stage(name: str, run: Callable[[Context, Outcome], Outcome]) -> Stage:
    return Stage(
        name,
        run,
        lambda outcome: _pluralize(len(outcome.moving), "machine"),
    )


STAGES = (
    Stage(
        "prepare",
        preparation.prepare,
        lambda outcome: (
            _pluralize(len(outcome.sources), "add-on") if outcome.sources else "the admin host is ready"
        ),
        needed=_has_files_or_provider,
    ),
    Stage(
        "provision",
        preparation.provision_machines,
        lambda outcome: _pluralize(len(outcome.inventory.machines), "machine"),
    ),
    Stage(
        "preflight",
        preparation.check_machines,
        lambda outcome: f"{_pluralize(len(outcome.facts), 'machine')} passed",
    ),
    Stage(
        "webhooks",
        installation.clear_webhooks,
        lambda outcome: f"{outcome.webhooks_removed} removed",
    ),
    Stage(
        "remove_machines",
        installation.remove_members,
        lambda outcome: ", ".join(member.name for member in outcome.departing),
    ),
    Stage(
        "pki",
        preparation.ensure_pki,
        lambda outcome: f"{_pluralize(len(outcome.pki.changes), 'file')} changed" if outcome.pki else "",
    ),
    _moves_stage("move_machines", address_changes.move_machines),
    Stage(
        "bundle",
        preparation.provide_bundles,
        lambda outcome: ", ".join(
            sorted({node_bundle.architecture for node_bundle in outcome.bundles.values()})
        ),
    ),
    Stage(
        "preload_images",
        installation.preload_images,
        _images_summary,
    ),
    Stage(
        "etcd",
        installation.upgrade_etcd,
        lambda outcome: f"all members run {outcome.software.etcd_steps[-1].version}",
    ),
    Stage(
        "upgrade",
        installation.run_upgrade,
        lambda outcome: f"all machines run {outcome.upgrade.to}" if outcome.upgrade else "",
    ),
    Stage(
        "converge",
        installation.run_converge,
        _converge_summary,
    ),
    _moves_stage("finish_moves", address_changes.finish_moves),
    Stage(
        "images",
        installation.load_images,
        _images_summary,
    ),
    Stage(
        "builtin_objects",
        installation.apply_builtin_objects,
        lambda outcome: f"{_pluralize(len(outcome.addons), 'object')} changed",
    ),
    Stage("close_ports", installation.close_previous_ports, _converge_summary),
    _removal_stage("remove_features", "after_objects"),
    Stage(
        "os_updates",
        installation.update_packages,
        lambda outcome: (
            f"{_pluralize(sum(count > 0 for count in outcome.updated.values()), 'machine')} changed"
        ),
    ),
    Stage(
        "cni_addons",
        installation.reconcile_addons,
        lambda outcome: f"add-ons: {_pluralize(len(outcome.extensions.changes), 'object')} changed",
    ),
    _removal_stage("remove_kube_proxy", "after_addons"),
    Stage(
        "encryption",
        installation.start_encrypting,
        _converge_summary,
    ),
    Stage(
        "verify",
        installation.run_verify,
        lambda outcome: "; ".join(outcome.verify.checks) if outcome.verify else "",
    ),
    Stage(
        "remove_replaced",
        installation.retire_machines,
        lambda outcome: (
            f"{_pluralize(len(outcome.leaving) + len(outcome.departing_last), 'machine')} removed"
        ),
    ),
    Stage(
        "user_addons",
        installation.reconcile_addons,
        lambda outcome: f"{_pluralize(len(outcome.extensions.changes), 'object')} changed",
    ),
    Stage("encrypt_secrets", installation.encrypt_secrets, lambda outcome: ""),
    Stage(
        "backup",
        installation.back_up,
        lambda outcome: ", ".join(outcome.backups) or "none is due",
        needed=lambda outcome: bool(outcome.inventory.settings.backup.schedule),
    ),
)
ALIASES = {
    "read": "prepare",
    "leave": "remove_machines",
    "addons": "builtin_objects",
    "packages": "os_updates",
    "network": "cni_addons",
    "retire": "remove_replaced",
    "extensions": "user_addons",
}
"""The stages' names up to release 0.3. Scripts pass them to `--until`, so no other stage may reuse one."""


def run(
    context: Context,
    inventory: model.Inventory,
    stages: tuple[Stage, ...] = STAGES,
    *,
    packages: bool = False,
) -> Outcome:
    """Run `stages` in order. With `packages`, also install the distribution's updates.

    A plan with a migration ends the run after preflight, because `migration.run` executes it.

    Raises: errors.KubeforgeError from the first stage that fails, after reporting the failure.
    """
    if not inventory.migration:
        journal.require_allowed(context.state, journal.CONVERGE)
    outcome = begin(context, inventory, stages, packages=packages)
    for stage in stages:
        if stage.name not in (outcome.plan.steps if outcome.plan else outcome.stages):
            continue
        started_at = waiting.now()
        context.reporter.stage_started(stage.name)
        try:
            outcome = stage.run(context, outcome)
        except consent.Question:
            context.reporter.stage_ended(stage.name, waiting.now() - started_at, "a confirmation is needed")
            raise
        except BaseException as error:
            context.reporter.stage_failed(stage.name, waiting.now() - started_at)
            if isinstance(error, api_session.ApiError) and not error.status:
                causes = public_ports.explain_unreachable_api(outcome.inventory, context.state, error.reason)
                error.message = "\n".join([error.message, *causes])
            raise
        seconds = waiting.now() - started_at
        outcome = update_outcome(outcome, times=(*outcome.times, (stage.name, seconds)))
        context.reporter.stage_ended(stage.name, seconds, stage.note(outcome))
        if outcome.plan and outcome.plan.migration:
            return outcome
    if context.scope.limit is None and "remove_replaced" in outcome.stages:
        applied.finish(context.state, outcome.inventory)
        volume_recovery.restore_missing_volumes(context, outcome.inventory)
    return outcome


def begin(
    context: Context,
    inventory: model.Inventory,
    stages: tuple[Stage, ...] = STAGES,
    *,
    packages: bool = False,
) -> Outcome:
    """Return the outcome before the first stage."""
    inventory = msgspec.structs.replace(inventory, allows_downtime=context.consent.downtime)
    outcome = Outcome(inventory=inventory, packages=packages)
    return update_outcome(outcome, stages=tuple(stage.name for stage in stages if stage.needed(outcome)))


def stages_up_to(name: str) -> tuple[Stage, ...]:
    """Return the stages up to and including `name`, which can be an alias.

    Raises: errors.UsageError for an unknown name.
    """
    names = [stage.name for stage in STAGES]
    name = ALIASES.get(name, name)
    if name not in names:
        raise errors.UsageError(f"there is no stage {name!r}", hint=f"the stages are: {', '.join(names)}")
    return STAGES[: names.index(name) + 1]
