"""What the stages of `kubeforge up` receive, and the results that they pass on."""

from __future__ import annotations

import datetime
from typing import Any

import msgspec

from kubeforge import progress
from kubeforge.inventory import members, model
from kubeforge.operations.images import push as images
from kubeforge.operations.upgrade import software, upgrade
from kubeforge.stages.addons import sources as addon_sources
from kubeforge.stages.addons import stage as addon_stage
from kubeforge.stages.addons.webhook_cleanup import Webhook
from kubeforge.stages.builtin_objects import stage as builtin_objects
from kubeforge.stages.bundle import stage as bundle
from kubeforge.stages.converge import selection
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.pki import stage as pki
from kubeforge.stages.preflight import facts
from kubeforge.stages.software import stage as software_stage
from kubeforge.stages.verify import stage as verify
from kubeforge.state import local as states
from kubeforge.state.remote import session


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """What every stage may use.

    `held` is the cluster-wide lock that administrators share. `start_empty` allows a lost datastore.
    `kept_packages` are those that a rollback finds on the machines. A run that `checks_workloads` stops
    before it harms one, unless it `allows_downtime`.
    """

    state: states.ClusterState
    reporter: progress.Reporter
    now: datetime.datetime
    held: session.Session | None = None
    risks_confirmed: bool = False
    start_empty: bool = False
    checks_workloads: bool = False
    allows_downtime: bool = False
    scope: selection.Scope = selection.Scope()
    kept_packages: software_stage.PackagesByMachine = {}


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The results of the stages so far. `inventory` is complete once machines are provisioned.

    `leaving` names cloud machines that are no longer in the inventory. `departing` members are removed before
    any other machine changes, and `departing_last` once new nodes can take their pods.
    `moving` names the members that get a new address in place.
    `addons` has the changes to built-in objects, and `extensions` the result of the user's add-ons.
    `follow_ups` is what the administrator has to do after a migration.
    """

    inventory: model.Inventory
    leaving: tuple[str, ...] = ()
    departing: tuple[members.Member, ...] = ()
    departing_last: tuple[members.Member, ...] = ()
    moving: tuple[str, ...] = ()
    facts: dict[str, facts.Facts] = {}
    upgrade: upgrade.Upgrade | None = None
    software: software.Changes = software.Changes()
    packages: bool = False
    updated: dict[str, int] = {}
    pki: pki.Result | None = None
    bundles: dict[str, bundle.Bundle] = {}
    converge: converge.Result | None = None
    images: tuple[images.PushResult, ...] = ()
    addons: tuple[builtin_objects.Change, ...] = ()
    verify: verify.Result | None = None
    sources: tuple[addon_sources.Addon, ...] = ()
    webhooks: tuple[Webhook, ...] = ()
    webhooks_removed: int = 0
    extended: bool = False
    extensions: addon_stage.Result = addon_stage.Result()
    follow_ups: tuple[str, ...] = ()
    times: tuple[tuple[str, float], ...] = ()


def update_outcome(outcome: Outcome, **results: Any) -> Outcome:
    return msgspec.structs.replace(outcome, **results)
