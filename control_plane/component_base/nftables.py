"""Represents parts of an nftables table, and renders their differences as ``nft -f`` scripts.

Callers compile each API object to a ``Ruleset`` and apply only the difference, so an update's cost does not
depend on the size of the table.

Source: nft(8).
"""

from collections.abc import Iterable, Mapping

import msgspec


class Ruleset(msgspec.Struct, frozen=True):
    """Part of a table: rules by chain, set declarations by name, and elements by set or map.

    Elements map key text to value text, which is empty for sets.
    """

    chains: Mapping[str, tuple[str, ...]] = {}
    sets: Mapping[str, str] = {}
    elements: Mapping[str, Mapping[str, str]] = {}


EMPTY = Ruleset()


def merge_rulesets(parts: Iterable[Ruleset]) -> Ruleset:
    """Returns the union of rulesets. The first element with a given key wins."""
    chains: dict[str, tuple[str, ...]] = {}
    sets: dict[str, str] = {}
    elements: dict[str, dict[str, str]] = {}
    for ruleset in parts:
        chains.update(ruleset.chains)
        sets.update(ruleset.sets)
        for name, members in ruleset.elements.items():
            merged_elements = elements.setdefault(name, {})
            for key, value in members.items():
                merged_elements.setdefault(key, value)
    return Ruleset(chains, sets, elements)


def render_transaction(table: str, old: Ruleset, new: Ruleset) -> str:
    """Returns a script that atomically changes ``old`` to ``new``, or "" if they are equal.

    ``table`` is the family and name.
    """
    # Add referenced objects first, then update the references, then delete unreferenced objects.
    lines = [
        f"add set {table} {name} {{ {declaration} }}"
        for name, declaration in new.sets.items()
        if name not in old.sets
    ]
    changed_chains = [name for name, rules in new.chains.items() if old.chains.get(name) != rules]
    lines.extend(f"add chain {table} {name}" for name in changed_chains if name not in old.chains)
    lines.extend(f"flush chain {table} {name}" for name in changed_chains if name in old.chains)
    for name in changed_chains:
        lines.extend(f"add rule {table} {name} {rule}" for rule in new.chains[name])
    removed_sets = [name for name in old.sets if name not in new.sets]
    for name in dict.fromkeys((*new.elements, *old.elements)):
        if name not in removed_sets:
            lines.extend(
                _element_commands(table, name, old.elements.get(name, {}), new.elements.get(name, {}))
            )
    removed_chains = [name for name in old.chains if name not in new.chains]
    lines.extend(f"flush chain {table} {name}" for name in removed_chains)
    lines.extend(f"delete chain {table} {name}" for name in removed_chains)
    lines.extend(f"delete set {table} {name}" for name in removed_sets)
    return "\n".join(lines) + "\n" if lines else ""


def _element_commands(table: str, name: str, old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    removed_keys = [key for key, value in old.items() if new.get(key) != value]
    added_elements = [(key, value) for key, value in new.items() if old.get(key) != value]
    lines: list[str] = []
    if removed_keys:
        lines.append(f"delete element {table} {name} {{ {', '.join(removed_keys)} }}")
    if added_elements:
        added_text = ", ".join(f"{key} : {value}" if value else key for key, value in added_elements)
        lines.append(f"add element {table} {name} {{ {added_text} }}")
    return lines
