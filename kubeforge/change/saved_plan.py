"""The file of `plan --out`, and the checks that bind `up --plan` to it.

It has no values and no diffs. Whatever may hold a secret is an HMAC under one of the cluster's private keys,
so nobody can test a guess against it. The same key signs the file.
"""

import hashlib
import hmac
import secrets
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.change import review
from kubeforge.change.plan import Plan
from kubeforge.change.review import Harm, Review, StalePlan
from kubeforge.change.step import Action, Item
from kubeforge.effects.report import clip
from kubeforge.state import identity
from kubeforge.state import local as states

STOPPED = "the run has stopped before that"
_START = b'{\n  "cluster": '
_MAX_BYTES = 64 * 2**20
_HINT = f"{review.UNCHANGED}; save a new plan with kubeforge plan --out, and review it"


class Key:
    """Every admin host has the key of an installed cluster. That of a new one stays on this host."""

    def __init__(self, state: states.ClusterState, *, creates: bool = False) -> None:
        path = state.root / "plan.key" if state.is_new_cluster else state.pki_dir / "sa.key"
        if creates and state.is_new_cluster and not path.exists():
            state.create_directory()
            states.write_atomic(path, secrets.token_hex(32))
        material = path.read_bytes() if path.exists() else secrets.token_bytes(32)
        self._secret = hmac.digest(material, b"kubeforge saved plan", hashlib.sha256)

    def digest(self, *values: object) -> str:
        data = msgspec.json.encode(values, order="sorted")
        return hmac.new(self._secret, data, hashlib.sha256).hexdigest()[:32]


class Inputs(msgspec.Struct, frozen=True, kw_only=True):
    """What a plan was made from. `applied` is the digest of the inventory that `up` had last accepted."""

    release: str
    options: tuple[str, ...]
    inventory: dict[str, str]
    applied: str


class SavedPlan(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`cluster_id` is empty for a new cluster."""

    cluster: str
    cluster_id: str
    key_id: str
    inputs: Inputs
    review: Review
    signature: str = ""


def review_of(plan: Plan, key: Key) -> Review:
    """Return what `kubeforge plan` shows of an assessed plan."""
    effects = plan.effects
    return Review(
        steps=plan.steps,
        migrates=any(item.kind == "migration" for item in plan.items),
        # Each admin host issues its own kubeconfigs. A machine's certificates are among its files.
        changes={_name(item): _overwritten(item, key) for item in plan.items if item.kind != "certificate"},
        risks=_risks(plan),
        departures=_departures(plan),
        harms=tuple(map(Harm.of, effects.workloads)),
        losses=tuple(filter(None, map(review.name_of_loss, effects.data))),
        workloads=tuple(sorted(clip(str(workload)) for workload in effects.checked)),
        is_checked=review.is_checked(effects),
    )


def _name(item: Item) -> str:
    return clip(f"{f'{item.machine}: ' if item.machine else ''}{item.kind} {item.text}")


def _overwritten(item: Item, key: Key) -> str:
    """The inputs decide an object's new lines, except for those that a chart makes up each time."""
    if item.kind == "package" and item.diff:  # A mirror decides these versions.
        return key.digest(item.diff)
    lines = [line for line in item.diff.splitlines() if line.startswith("-")]
    return key.digest(lines) if lines and item.kind in ("object", "add-on") else ""


def _risks(plan: Plan) -> tuple[str, ...]:
    return tuple(_name(item) for item in plan.items if item.kind in ("risk", "migration"))


def _departures(plan: Plan) -> tuple[str, ...]:
    return tuple(clip(f"{departure.name} ({departure.fate})") for departure in plan.departures)


def write(path: Path, state: states.ClusterState, name: str, key: Key, inputs: Inputs, plan: Plan) -> None:
    """Raises: errors.UsageError if the file cannot be written."""
    saved = SavedPlan(
        cluster=clip(name),
        cluster_id=_cluster_id(state),
        key_id=key.digest(name),
        inputs=inputs,
        review=review_of(plan, key),
    )
    signed = msgspec.structs.replace(saved, signature=key.digest(saved))
    try:
        if _is_another_file(path):
            raise errors.UsageError(
                f"{path} exists, and is no saved plan", hint="name another file with --out"
            )
        path.write_bytes(msgspec.json.format(msgspec.json.encode(signed)) + b"\n")
    except OSError as error:
        raise errors.UsageError(
            f"cannot write {path}: {error.strerror}", hint="name another file with --out"
        ) from error


def _is_another_file(path: Path) -> bool:
    """Return whether a plan would overwrite something else, such as the inventory."""
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return not _START.startswith(file.read(len(_START)))


def _cluster_id(state: states.ClusterState) -> str:
    return cluster.id if not state.is_new_cluster and (cluster := identity.read(state)) else ""


def read(path: Path) -> SavedPlan:
    """Raises: errors.UsageError if the file cannot be read, or StalePlan if it is no plan."""
    try:
        with path.open("rb") as file:
            return msgspec.json.decode(file.read(_MAX_BYTES), type=SavedPlan)
    except OSError as error:
        raise errors.UsageError(
            f"cannot read {path}: {error.strerror}", hint="save a plan with: kubeforge plan --out FILE"
        ) from error
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        message = f"{path} is damaged, or is no plan of this release: {clip(str(error))}"
        raise StalePlan(message, hint=_HINT) from error


def require_genuine(saved: SavedPlan, state: states.ClusterState, name: str, key: Key) -> None:
    """Raise StalePlan unless `kubeforge plan` has saved exactly this for this cluster."""
    if saved.cluster != clip(name):
        problem = f"is for the cluster {clip(saved.cluster)}, not for {name}"
    elif saved.cluster_id != _cluster_id(state):
        was = f"another cluster named {name}" if saved.cluster_id else "a cluster that did not exist yet"
        problem = f"is for {was}"
    elif saved.key_id != key.digest(name) and saved.cluster_id:
        problem = "is from before the cluster's service account key was rotated"
    elif saved.key_id != key.digest(name):
        problem = "creates the cluster, so it works only with the state directory that it was saved with"
    elif saved.signature != key.digest(msgspec.structs.replace(saved, signature="")):
        problem = "was edited or damaged"
    else:
        return
    raise StalePlan(f"the saved plan {problem}", hint=_HINT)


def require_same_inputs(saved: Inputs, now: Inputs, *, has_begun: bool) -> None:
    """Raise StalePlan with what differs. If it `has_begun`, the last `up` had this same inventory."""
    differences = []
    if saved.release != now.release:
        differences.append(f"it was saved with the release {saved.release}, and this is {now.release}")
    if saved.options != now.options:
        then, given = (" ".join(inputs.options) or "no options" for inputs in (saved, now))
        differences.append(f"it was saved with {then}, and up has {given}")
    names = _differing_keys(saved.inventory, now.inventory)
    differences += [f"the inventory differs in {name}" for name in names]
    if saved.applied != now.applied and not has_begun:
        differences.append("another inventory was applied to the cluster in the meantime")
    review.refuse(differences)


def _differing_keys(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    return sorted(name for name in old.keys() | new.keys() if old.get(name) != new.get(name))


def require_same_preview(reviewed: Review, plan: Plan, key: Key) -> None:
    """Raise StalePlan if a plan with all details does more than was reviewed."""
    differences = list(_further_harm(reviewed, plan))
    differences += [f"a new step: {name}" for name in plan.steps if name not in reviewed.steps]
    for name, overwritten in review_of(plan, key).changes.items():
        if name not in reviewed.changes:
            differences.append(f"a new change: {name}")
        elif overwritten != reviewed.changes[name]:
            differences.append(f"a change has other values than were shown: {name}")
    review.refuse(differences)


def require_reviewed(reviewed: Review, plan: Plan) -> None:
    """Raise StalePlan if a plan that was decided during the run does more than was reviewed.

    A migration's rollouts have steps of their own, and a step that removes machines is judged by those.
    """
    differences = list(_further_harm(reviewed, plan))
    differences += [f"a new change: {name}" for name in _risks(plan) if name not in reviewed.risks]
    differences += [
        f"a new step: {step.name}"
        for step, change in plan.changes
        if step.name not in reviewed.steps
        and not (reviewed.migrates or change.departures or isinstance(step, Action))
    ]
    review.refuse(differences, STOPPED)


def _further_harm(reviewed: Review, plan: Plan) -> Iterator[str]:
    yield from reviewed.greater_harm(plan.effects)
    yield from (f"another machine goes: {it}" for it in _departures(plan) if it not in reviewed.departures)
