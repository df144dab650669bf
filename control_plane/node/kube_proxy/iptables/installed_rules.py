"""Finds kube-proxy's chains and jumps in ``iptables-save`` output."""

from __future__ import annotations

import re
from collections.abc import Iterable

import msgspec

from control_plane.node.kube_proxy.iptables import chains

_RULE = re.compile(r"-A (\S+) .*?(?:-j|-g) (\S+)")


class InstalledRules(msgspec.Struct, frozen=True):
    """The installed rules, by table.

    ``ours`` lists kube-proxy's chains, ``entrances`` the rules of built-in chains, and ``used`` the
    kube-proxy chains that other programs jump to.
    """

    ours: dict[str, list[str]]
    entrances: dict[str, list[str]]
    used: dict[str, set[str]]

    def missing(self, jumps: Iterable[chains.Jump]) -> list[chains.Jump]:
        there = {(table, *_ends(rule)) for table, rules in self.entrances.items() for rule in rules}
        return [jump for jump in jumps if (jump.table, jump.source, jump.target) not in there]

    def removal(self) -> str:
        """Returns ``iptables-restore --noflush`` input that removes the chains that no other program uses."""
        text = ""
        for table, names in self.ours.items():
            gone = [name for name in names if name not in self.used[table]]
            jumps = [rule for rule in self.entrances[table] if _ends(rule)[1] in gone]
            if gone:
                lines = [f"*{table}", *(f":{name} - [0:0]" for name in gone)]
                lines += [f"-D{rule.removeprefix('-A')}" for rule in jumps]
                lines += [f"-X {name}" for name in gone]
                text += "\n".join((*lines, "COMMIT\n"))
        return text


def _ends(rule: str) -> tuple[str, str]:
    """Returns a rule's chain and target. Both are empty if it has no target."""
    found = _RULE.match(rule)
    return (found[1], found[2]) if found else ("", "")


def parse_installed(saved: str) -> InstalledRules:
    found = InstalledRules({}, {}, {})
    table, builtin = "", set[str]()
    for line in saved.splitlines():
        if line.startswith("*"):
            table, builtin = line[1:], set()
            found.ours[table], found.entrances[table], found.used[table] = [], [], set()
        elif line.startswith(":"):
            name, policy = line[1:].split()[:2]
            if policy != "-":
                builtin.add(name)
            elif _is_ours(table, name):
                found.ours[table].append(name)
        elif line.startswith("-A"):
            source, target = _ends(line)
            if source in builtin:
                found.entrances[table].append(line)
            elif _is_ours(table, target) and not _is_ours(table, source):
                found.used[table].add(target)
    return found


def _is_ours(table: str, chain: str) -> bool:
    return chain in chains.COMMON.get(table, ()) or (table == "nat" and chain.startswith(chains.PREFIXES))
