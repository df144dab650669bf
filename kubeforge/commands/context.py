"""What the stages of `kubeforge up` receive, and the results that they pass on."""

import datetime
from typing import Any

import msgspec

from kubeforge import progress
from kubeforge.addons import reconciliation as addon_stage
from kubeforge.addons import sources as addon_sources
from kubeforge.addons.webhook_cleanup import Webhook
from kubeforge.change.consent import Consent
from kubeforge.commands.decisions.model import Plan
from kubeforge.converge import selection
from kubeforge.converge.playbooks import Result as ConvergeResult
from kubeforge.health.verify import Result as VerifyResult
from kubeforge.images.push import PushResult
from kubeforge.inventory import members, model
from kubeforge.objects import builtin_objects
from kubeforge.pki.issuing import Result
from kubeforge.preflight.facts import Facts
from kubeforge.remote_state import session
from kubeforge.rollout.software import Changes
from kubeforge.rollout.upgrade import Upgrade
from kubeforge.software import selection as software_stage
from kubeforge.software.bundle import bundles as bundle
from kubeforge.state import local as states


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """What every stage may use.

    `held` is the cluster-wide lock that administrators share. For `may_migrate` and `kept_packages`, see
    `decisions.observation.Request`.
    """

    state: states.ClusterState
    reporter: progress.Reporter
    now: datetime.datetime
    held: session.Session | None = None
    consent: Consent = Consent()
    may_migrate: bool = False
    scope: selection.Scope = selection.Scope()
    kept_packages: software_stage.PackagesByMachine = {}


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The results of the stages so far. `inventory` is complete once machines are provisioned.

    `stages` are those that the command can run, of which preflight's `plan` selects some. `recreated` names
    the machines that the provider has created again.
    `leaving` names cloud machines that are no longer in the inventory. `departing` members are removed before
    any other machine changes, and `departing_last` once new nodes can take their pods.
    `moving` names the members that get a new address in place.
    `addons` has the changes to built-in objects, and `extensions` the result of the user's add-ons.
    `follow_ups` is what the administrator has to do after a migration.
    """

    inventory: model.Inventory
    stages: tuple[str, ...] = ()
    plan: Plan | None = None
    recreated: tuple[str, ...] = ()
    leaving: tuple[str, ...] = ()
    departing: tuple[members.Member, ...] = ()
    departing_last: tuple[members.Member, ...] = ()
    moving: tuple[str, ...] = ()
    facts: dict[str, Facts] = {}
    upgrade: Upgrade | None = None
    software: Changes = Changes()
    packages: bool = False
    updated: dict[str, int] = {}
    pki: Result | None = None
    bundles: dict[str, bundle.Bundle] = {}
    converge: ConvergeResult | None = None
    pushed_images: tuple[PushResult, ...] = ()
    images: tuple[PushResult, ...] = ()
    addons: tuple[builtin_objects.Change, ...] = ()
    verify: VerifyResult | None = None
    sources: tuple[addon_sources.Addon, ...] = ()
    webhooks: tuple[Webhook, ...] = ()
    webhooks_removed: int = 0
    extensions: addon_stage.Result = addon_stage.Result()
    backups: tuple[str, ...] = ()
    follow_ups: tuple[str, ...] = ()
    times: tuple[tuple[str, float], ...] = ()


def update_outcome(outcome: Outcome, **results: Any) -> Outcome:
    return msgspec.structs.replace(outcome, **results)
