"""Finds kube-proxy's chains and jumps in ``iptables-save`` output."""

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

    def missing_jumps(self, jumps: Iterable[chains.Jump]) -> list[chains.Jump]:
        installed_jumps = {
            (table, *_chain_and_target(rule)) for table, rules in self.entrances.items() for rule in rules
        }
        return [jump for jump in jumps if (jump.table, jump.source, jump.target) not in installed_jumps]

    def cleanup_script(self) -> str:
        """Returns ``iptables-restore --noflush`` input that removes the chains that no other program uses."""
        text = ""
        for table, names in self.ours.items():
            stale_chains = [name for name in names if name not in self.used[table]]
            jump_rules = [
                rule for rule in self.entrances[table] if _chain_and_target(rule)[1] in stale_chains
            ]
            if stale_chains:
                lines = [f"*{table}", *(f":{name} - [0:0]" for name in stale_chains)]
                lines += [f"-D{rule.removeprefix('-A')}" for rule in jump_rules]
                lines += [f"-X {name}" for name in stale_chains]
                text += "\n".join((*lines, "COMMIT\n"))
        return text


def _chain_and_target(rule: str) -> tuple[str, str]:
    """Returns a rule's chain and target. Both are empty if it has no target."""
    match = _RULE.match(rule)
    return (match[1], match[2]) if match else ("", "")


def parse_installed_rules(saved: str) -> InstalledRules:
    result = InstalledRules({}, {}, {})
    table, builtin_chains = "", set[str]()
    for line in saved.splitlines():
        if line.startswith("*"):
            table, builtin_chains = line[1:], set()
            result.ours[table], result.entrances[table], result.used[table] = [], [], set()
        elif line.startswith(":"):
            name, policy = line[1:].split()[:2]
            if policy != "-":
                builtin_chains.add(name)
            elif _is_kube_proxy_chain(table, name):
                result.ours[table].append(name)
        elif line.startswith("-A"):
            source, target = _chain_and_target(line)
            if source in builtin_chains:
                result.entrances[table].append(line)
            elif _is_kube_proxy_chain(table, target) and not _is_kube_proxy_chain(table, source):
                result.used[table].add(target)
    return result


def _is_kube_proxy_chain(table: str, chain: str) -> bool:
    return chain in chains.COMMON.get(table, ()) or (table == "nat" and chain.startswith(chains.PREFIXES))
