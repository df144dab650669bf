"""Formats effects for the terminal and as JSON. Names and reasons come from tenants, so all is bounded."""

from collections.abc import Iterable, Sequence
from typing import Any

from kubeforge import terminal, vault_values
from kubeforge.effects import model

TITLE = "effect on workloads"
MOST_ROWS = 20
"""How many workloads with the same outcome, volumes or notes are shown as text."""
MOST_ENTRIES = 1000
"""The length of a list in JSON."""
MOST_CHARACTERS = 400
_MOST_NAMES = 20
_LABELS = {
    "down": "stays down",
    "blocked": "not evicted",
    "at_risk": "at risk",
    "deleted": "deleted",
    "restarts": "restarts",
}
_VERBS = {"down": "would stay down", "blocked": "could not be evicted", "at_risk": "could not restart later"}
_LABEL_WIDTH = 12


def lines(effects: model.Effects, *, lacks_volumes: bool = False) -> list[str]:
    """Return the rows that `plan` prints below the title."""
    result = _rows("data lost", [describe_loss(loss) for loss in effects.data if loss.blocks])
    result += [] if effects.is_known else _rows("not known", ["the API did not respond"])
    result += _rows("not known", [clip(effects.failure)] if effects.failure else [])
    for outcome, label in _LABELS.items():
        if outcome == "deleted":
            others = [loss for loss in effects.data if not loss.blocks]
            result += _rows("left behind", [describe_loss(loss) for loss in others if is_left_behind(loss)])
            result += _rows("data lost", [describe_loss(loss) for loss in others if not is_left_behind(loss)])
        matching = (effect for effect in effects.workloads if effect.outcome == outcome)
        result += _rows(label, ["\n".join(_describe(effect)) for effect in matching])
    if not result:
        result.append("  no pod restarts" if lacks_volumes else "  no pod restarts, and no data is lost")
    return result + _rows("note", [clip(note) for note in effects.notes])


def _rows(label: str, texts: Sequence[str]) -> list[str]:
    indent = "\n" + " " * (_LABEL_WIDTH + 4)
    shown = [text.replace("\n", indent) for text in bounded(texts, "; see -o json")]
    return [line for text in shown for line in f"  {label:<{_LABEL_WIDTH}}{text}".split("\n")]


def bounded(texts: Sequence[str], advice: str = "") -> list[str]:
    rest = len(texts) - MOST_ROWS
    return [*texts[:MOST_ROWS], *([f"and {rest} more{advice}"] if rest > 0 else [])]


def describe(effect: model.WorkloadEffect) -> str:
    """Return one line about a workload that would be harmed or deleted, or would stop the change."""
    verb = _VERBS.get(effect.outcome, "would be deleted" if effect.outcome == "deleted" else "would restart")
    summary = clip(f"{effect.workload}: {_count(effect)} {verb} ({effect.cause})")
    return f"{summary}: {clip(effect.reason)}" if effect.reason else summary


def is_left_behind(loss: model.DataLoss) -> bool:
    """Return whether files stay on a machine that leaves."""
    return loss.type in ("local", "backup", "unknown") and not loss.blocks


def describe_loss(loss: model.DataLoss) -> str:
    is_named_by_type = loss.type in ("hostPath", "emptyDir", "ephemeral")
    volume = f"{loss.type} {loss.volume}" if is_named_by_type else loss.volume
    return clip(f"{loss.owner}, {volume}: {loss.cause}")


def _describe(effect: model.WorkloadEffect) -> Iterable[str]:
    is_harmless = effect.outcome in _VERBS and not effect.is_ready
    yield clip(
        f"{effect.workload}, {_count(effect)}{', not ready now' if is_harmless else ''}: {effect.cause}"
    )
    if effect.reason:
        yield clip(effect.reason)


def _count(effect: model.WorkloadEffect) -> str:
    count = len(effect.pods)
    share = f"{count} of {effect.total}" if count < effect.total else str(count)
    return f"{share} pod{'' if effect.total == 1 else 's'}"


def clip(text: str) -> str:
    text = vault_values.hide(text)
    return terminal.escape_line(text if len(text) <= MOST_CHARACTERS else f"{text[:MOST_CHARACTERS]}...")


def document(effects: model.Effects) -> dict[str, Any]:
    """Return the field `effects` of `plan -o json`. Scripts rely on it; see docs/plan.md."""
    lists = (effects.workloads, effects.data, effects.notes)
    return {
        "known": effects.is_known,
        "failure": clip(effects.failure),
        "blocks": effects.needs_consent,
        "loses_data": effects.loses_data,
        "workloads": [
            _ref(effect.workload)
            | {
                "outcome": effect.outcome,
                "blocks": effect.blocks,
                "affected_pods": len(effect.pods),
                "total_pods": effect.total,
                "pods": effect.pods[:_MOST_NAMES],
                "nodes": effect.nodes[:_MOST_NAMES],
                "cause": clip(effect.cause),
                "reason": clip(effect.reason),
            }
            for effect in effects.workloads[:MOST_ENTRIES]
        ],
        "data_lost": [
            _ref(loss.owner)
            | {
                "type": loss.type,
                "volume": clip(loss.volume),
                "cause": clip(loss.cause),
                "blocks": loss.blocks,
            }
            for loss in effects.data[:MOST_ENTRIES]
        ],
        "notes": [clip(note) for note in effects.notes[:MOST_ENTRIES]],
        "omitted": sum(max(0, len(items) - MOST_ENTRIES) for items in lists),
    }


def _ref(ref: model.Ref) -> dict[str, Any]:
    return {"kind": clip(ref.kind), "namespace": ref.namespace, "name": clip(ref.name)}
