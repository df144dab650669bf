# Written by KubeForge; `kubeforge up` writes it again.
"""Opens the cluster's ports in a host firewall that would otherwise drop them.

Docker, ufw and firewalld drop what they do not know, and a table of our own could not take that back. So our
rules go into their firewall, after the administrator's rules and before its default verdict. The program
needs only the standard library, because load balancers have no KubeForge services.

A public port is opened to everyone only if none of the administrator's rules, in either IP family, can be
meant to limit it to certain sources. `check` prints the warnings of `start` and changes nothing. Neither
does `explain`, which names the firewalls that can have kept a client from the ports of the configuration.

Usage: firewall.py CONFIGURATION start|check|explain|watch [SECONDS]|remove
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree

PREFIX = "KUBEFORGE-"
MACHINES = "machines"
IPTABLES = {4: "iptables", 6: "ip6tables"}
METADATA_TABLE = "inet kubeforge-metadata"
METADATA = {4: "169.254.169.254, 168.63.129.16, 100.100.100.200", 6: "fd00:ec2::254, fd20:ce::254"}
"""The clouds' metadata services. Some of these addresses are also name servers, which pods may use."""
FIREWALLD = Path("/etc/firewalld")
FIREWALLD_DEFAULTS = Path("/usr/lib/firewalld")
_NETLINK_NETFILTER, _NEW_GENERATION, _GET_GENERATION = 12, 0xA0F, 0xA10
_CATCH_ALL = re.compile(
    r"""(?:! -i lo |-m comment --comment (?:".*"|\S+) |-m \w+ --(?:ct)?state \S*NEW\S* )*-[jg] (\S+).*"""
)
_DENY_TARGETS = re.compile(r"DROP|REJECT|ufw6?-after-logging-\w+")
"""ufw logs every packet that gets as far as its logging chain as blocked."""
_KUBERNETES_CHAINS = (
    *("FIREWALL", "SERVICES", "EXTERNAL-SERVICES", "NODEPORTS", "NODE-PORT", "FORWARD"),
    *("PROXY-", "IPVS-", "SOURCE-RANGES-", "ROUTER-"),
)
"""Listed one by one, because administrators also give their own chains names such as KUBE-API."""
_GENERATED_CHAIN_PREFIXES = (
    *(f"KUBE-{name}" for name in _KUBERNETES_CHAINS),
    *(PREFIX, "cali-", "CILIUM", "CNI-", "DOCKER"),
)
_GENERATED_ZONES = ("docker", "libvirt", "nm-shared", "kubeforge-")
_PASSING_TARGETS = ("", "LOG", "NFLOG", "MARK", "CONNMARK", "SET", "TCPMSS", "AUDIT")
_SOURCE_OPTIONS = ("-s", "-i", "--src-range", "--match-set", "--mac-source")
_NFTABLES_RULE = re.compile(
    r"(?:(?:ct state (?:[\w,]*new[\w,]*|{[^}]*new[^}]*})|meta l4proto {[^}]*}"
    r'|counter|log(?: prefix ".*")?|(tcp|udp|th) dport ([\d-]+|{[\d, -]+})) )*'
    r"(accept|drop|reject|jump|goto)(?: (.*))?"
)
"""A rule whose only conditions are a new connection and its port."""
_ZONE_SETTINGS = {
    "interfaces": "--change-interface",
    "sources": "--add-source",
    "services": "--add-service",
    "ports": "--add-port",
    "protocols": "--add-protocol",
}
Chains = dict[str, list[str]]


class Rule(NamedTuple):
    """Traffic to accept from the address groups `sources`, and with `public` from all addresses."""

    protocol: str
    ports: str = ""
    sources: tuple[str, ...] = ()
    destination: str = ""
    public: bool = False


class Configuration(NamedTuple):
    """`forward` has the pod CIDRs whose traffic the machine routes, and `services` the Service CIDRs.

    Only pods and the group `machines` may connect to addresses in those, unless it `exposes_pods`.
    """

    addresses: dict[str, list[str]]
    rules: list[Rule]
    forward: list[str]
    block_metadata: list[str]
    services: Sequence[str] = ()
    exposes_pods: bool = False

    @classmethod
    def read(cls, path: Path) -> Configuration:
        data = json.loads(sys.stdin.read() if str(path) == "-" else path.read_text())
        rules = [Rule(**{key: rule[key] for key in Rule._fields if key in rule}) for rule in data["rules"]]
        optional = {key: data[key] for key in cls._field_defaults if key in data}
        return cls(data["groups"], rules, data["forward"], data["block_metadata"], **optional)

    def for_ip_version(self, version: int) -> Configuration:
        """Return the part for one IP version, which is empty if the cluster does not use it."""
        addresses = {name: _filter_by_ip_version(group, version) for name, group in self.addresses.items()}
        is_used = any(addresses.values()) or (version == 4 and not any(self.addresses.values()))
        rules = [
            rule._replace(sources=tuple(name for name in rule.sources if addresses.get(name)))
            for rule in self.rules
            if is_used and (not rule.destination or _filter_by_ip_version([rule.destination], version))
        ]
        used_addresses = {name: addresses[name] for rule in rules for name in rule.sources}
        forward = _filter_by_ip_version(self.forward, version)
        if forward and addresses.get(MACHINES):
            used_addresses[MACHINES] = addresses[MACHINES]
        return Configuration(
            used_addresses,
            rules,
            forward,
            _filter_by_ip_version(self.block_metadata, version),
            _filter_by_ip_version(self.services, version),
            self.exposes_pods,
        )

    @property
    def public_rules(self) -> list[Rule]:
        return [rule for rule in self.rules if rule.public]


class ForeignTableError(Exception):
    """The filter table was written with nft, and iptables cannot read or change it."""


NOTHING = Configuration({}, [], [], [])


def _filter_by_ip_version(addresses: Sequence[str], version: int) -> list[str]:
    return [address for address in addresses if (":" in address) == (version == 6)]


def _run_command(*command: str, text: str | None = None) -> str:
    return subprocess.run(command, input=text, capture_output=True, text=True, check=True).stdout


def _change_nftables(script: str) -> None:
    """Run an nft script that needs no existing set, although nft 1.0.6 crashes on a newer version's sets."""
    try:
        _run_command("nft", "--file", "-", text=script)
    except subprocess.CalledProcessError as error:
        if error.returncode != -signal.SIGSEGV:
            raise
        # nft reads only the table that a script lists last, and the kernel removes this one when nft exits.
        table = f"ip kubeforge-scratch-{os.getpid()}"
        ending = f"add table {table} {{ flags owner; }}\nlist table {table}\n"
        _run_command("nft", "--file", "-", text=f"{script}\n{ending}")


def _iptables_protocol(rule: Rule, version: int) -> str:
    return "ipv6-icmp" if (rule.protocol, version) == ("icmp", 6) else rule.protocol


# -- iptables, which Docker and ufw also use


def read_chains(program: str) -> Chains:
    """Return the rules of the filter table, without their leading `-A CHAIN`. Raises: ForeignTableError."""
    chains: Chains = {"INPUT": [], "FORWARD": []}
    try:
        listing = _run_command(program, "--wait", "-S")
    except subprocess.CalledProcessError as error:
        if "incompatible" in error.stderr:
            raise ForeignTableError from error
        raise
    for line in listing.splitlines():
        option, chain, rule = (*line.split(" ", 2), "", "")[:3]
        if option == "-N" and chain in chains:
            raise ForeignTableError
        if option == "-N":
            chains[chain] = []
        elif option == "-A":
            chains.setdefault(chain, []).append(rule)
    if "incompatible base-chains" in listing:
        # Such chains get in the way only if they have the name of one that we use.
        for hook in ("INPUT", "FORWARD"):
            is_present = shutil.which("nft") and _command_succeeds(
                "nft", "list", "chain", *_table(program), hook
            )
            if is_present and f"hook {hook.lower()} priority filter;" not in _list_table(program, hook):
                raise ForeignTableError
    return chains


def _table(program: str) -> tuple[str, str]:
    return program.removesuffix("tables"), "filter"


def _list_table(program: str, chain: str = "") -> str:
    what = ("chain", *_table(program), chain) if chain else ("table", *_table(program))
    return _run_command("nft", "--handle", "list", *what)


def _has_source_sets(program: str) -> bool:
    """Return whether rules select sources with nftables sets, which iptables omits when it lists them."""
    try:
        return bool(re.search(r"(?:saddr|iif|iifname) (?:!= )?(?:[{@.]|vmap)", _list_table(program)))
    except subprocess.CalledProcessError as error:
        return error.returncode == -signal.SIGSEGV  # The table has sets from a newer nft.
    except FileNotFoundError:
        return False


def _contains_ports(listed: str, ports: str) -> bool | None:
    """Return whether a list of ports and ranges has all of the range `ports`, or None if it has some."""
    wanted = [int(port) for port in ports.split("-")]
    ranges = [[int(port) for port in re.split("[:-]", item)] for item in listed.split(",")]
    if any(item[0] <= wanted[0] and wanted[-1] <= item[-1] for item in ranges):
        return True
    return None if any(item[0] <= wanted[-1] and wanted[0] <= item[-1] for item in ranges) else False


def _parse_rule(text: str) -> tuple[list[tuple[bool, str, str]], str]:
    """Return a rule's conditions, each as (is negated, option, value), and its target."""
    words, conditions = [*re.findall(r'"(?:[^"\\]|\\.)*"|\S+', text), "-j", ""], []
    index = 0
    while words[index] not in ("-j", "-g"):
        is_negated = words[index] == "!"
        option = words[index + is_negated]
        end = index = index + is_negated + 1
        while (option == "--comment" and end == index) or not words[end].startswith(("-", "!")):
            end += 1
        conditions.append((is_negated, option, " ".join(words[index:end])))
        index = end
    return conditions, words[index + 1]


def _condition_holds(option: str, value: str, wanted: Rule) -> bool | None:
    """Return whether a condition holds for new connections to a public port, or None if that depends."""
    if option in ("--dport", "--dports", "--ports"):
        return _contains_ports(value, wanted.ports or "0-65535")
    if option in ("--sport", "--sports"):
        return _contains_ports(value, "32768-60999") is not False  # A rule for replies names low ports.
    if option in ("--state", "--ctstate") and "NAT" not in value:
        return "NEW" in value.split(",")
    if option == "--tcp-flags":
        return value.split()[-1] == "SYN"
    if option == "--dst-type":
        return "LOCAL" in value.split(",")
    if option == "-p":
        return value in (wanted.protocol, "all")
    if option == "-i" and value == "lo":
        return False
    if option in ("-s", "-d") and value.startswith(("127.", "::1/")):
        return False
    return True if option in ("-m", "--comment") else None


def _evaluate(conditions: list[tuple[bool, str, str]], wanted: Rule) -> set[bool | None]:
    return {
        None if (holds := _condition_holds(option, value, wanted)) is None else holds != is_negated
        for is_negated, option, value in conditions
    }


def accepts_everyone(chains: Chains, wanted: Rule, chain: str = "INPUT") -> bool | None:
    """Return the administrator's verdict on a port for sources that no rule names, or None without one."""
    for text in chains[chain]:
        conditions, target = _parse_rule(text)
        results = _evaluate(conditions, wanted)
        if False in results or target.startswith(_GENERATED_CHAIN_PREFIXES):
            continue
        if target == "RETURN":
            break
        if None in results:
            continue
        if target in ("ACCEPT", "DROP", "REJECT"):
            return target == "ACCEPT"
        if target in chains and (verdict := accepts_everyone(chains, wanted, target)) is not None:
            return verdict
    return None


def _spares_some_sources(conditions: list[tuple[bool, str, str]]) -> bool:
    """Return whether a rule applies to all sources but some. `-s 10.0.0.0/8 ! -i eth1` names only some."""
    return not any(option == "-s" and not is_negated for is_negated, option, _ in conditions) and any(
        is_negated and option in _SOURCE_OPTIONS and value != "lo" for is_negated, option, value in conditions
    )


def restricting_rule(chains: Chains, wanted: Rule, chain: str = "INPUT", *, for_some: bool = False) -> str:
    """Return a rule that may limit a public port to certain sources, or "" if there is provably none.

    `for_some` says that only some of the port's connections get to `chain`.
    """
    has_exceptions = False
    for text in chains[chain]:
        conditions, target = _parse_rule(text)
        if target.startswith(_GENERATED_CHAIN_PREFIXES) or "kubeforge-" in target or '"cali:' in text:
            continue
        results = _evaluate(conditions, wanted)
        if False in results or target in _PASSING_TARGETS:
            continue
        is_certain = None not in results
        is_for_some = for_some or has_exceptions or not is_certain
        if target in chains:
            if found := restricting_rule(chains, wanted, target, for_some=is_for_some):
                return found
        elif target == "RETURN" and chain != "INPUT":
            if is_certain:
                break
            has_exceptions = True
        elif target in ("DROP", "REJECT"):
            # Denying some sources limits nothing. Denying all but some does, and so does denying the port.
            spares_some = _spares_some_sources(conditions)
            if spares_some or (is_certain and (has_exceptions or ("--dport" in text and not for_some))):
                return f"-A {chain} {text}"
        elif is_for_some:
            return f"-A {chain} {text}"
    return ""


def iptables_restrictions(configuration: Configuration, tables: dict[str, Chains | None]) -> dict[str, str]:
    """Return the public ports that are not opened to everyone, each with the reason."""
    reasons: dict[str, str] = {}
    for program, chains in tables.items() if configuration.public_rules else ():
        is_opaque = chains is None or _has_source_sets(program)
        for rule in configuration.public_rules:
            if is_opaque:
                reasons.setdefault(rule.ports, f"the nftables table {' '.join(_table(program))}")
            elif chains and (found := restricting_rule(chains, rule)):
                reasons.setdefault(rule.ports, f"the rule `{program} {found}`")
    return reasons


def read_tables(configuration: Configuration) -> dict[str, Chains | None]:
    """Return the filter tables by program. One that iptables cannot handle is None."""
    tables: dict[str, Chains | None] = {}
    for version, program in IPTABLES.items():
        try:
            if shutil.which(program):
                tables[program] = read_chains(program)
        except ForeignTableError:
            tables[program] = None
        except subprocess.CalledProcessError:
            family = configuration.for_ip_version(version)
            if family.rules or family.forward:  # Otherwise the kernel may lack this IP version.
                raise
    return tables


def default_verdict(chains: Chains, chain: str) -> tuple[str, int] | None:
    """Return the chain and index of the first rule that denies all remaining packets, if there is one."""
    for index, rule in enumerate(rule for rule in chains[chain] if not rule.startswith(f"-j {PREFIX}")):
        if rule.endswith("-j RETURN") and chain not in ("INPUT", "FORWARD"):
            break  # This chain passes some packets back, as ufw-not-local does, so it is not the default.
        if match := _CATCH_ALL.fullmatch(rule):
            if _DENY_TARGETS.fullmatch(match[1]):
                return chain, index
            if match[1] in chains and (nested_verdict := default_verdict(chains, match[1])):
                return nested_verdict
            if match[1] == "RETURN":
                break
    return None


def _forward_rules(family: Configuration) -> Iterator[str]:
    """Accept what pods send, and for pods: replies, the machines' traffic and that of published ports."""
    yield from (f"-s {pods} -j ACCEPT" for pods in family.forward)
    if family.exposes_pods:
        yield from (f"-d {pods} -j ACCEPT" for pods in family.forward)
        return
    for pods in family.forward:
        yield f"-d {pods} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
        if MACHINES in family.addresses:
            yield f"-d {pods} -j {PREFIX}{MACHINES.upper()}"
    # Cluster IPs are translated too, but unlike NodePorts and hostPorts they are not meant for other clients.
    for services in family.services if family.forward else ():
        yield f"-m conntrack --ctorigdst {services} -j RETURN"
    yield from (f"-d {pods} -m conntrack --ctstate DNAT -j ACCEPT" for pods in family.forward)


def build_desired_chains(
    family: Configuration, version: int, present: Chains, restricted_ports: Collection[str]
) -> Chains:
    """Return our chains, in which the `restricted_ports` are not public."""
    input_rules = []
    for rule in family.rules:
        match = f"-p {_iptables_protocol(rule, version)} "
        match += f"--dport {rule.ports.replace('-', ':')} " if rule.ports else ""
        match += f"-d {rule.destination} " if rule.destination else ""
        input_rules += [f"{match}-j {PREFIX}{name.upper()}" for name in rule.sources]
        if rule.public and rule.ports not in restricted_ports:
            input_rules.append(f"{match}-j ACCEPT")
    chains = {}
    for hook, rules, other_hook in (
        ("INPUT", input_rules, "! --dst-type"),
        ("FORWARD", list(_forward_rules(family)), "--dst-type"),
    ):
        # One of the administrator's chains can get the packets of both hooks.
        is_nested = (default_verdict(present, hook) or (hook,))[0] != hook
        if rules:
            chains[PREFIX + hook] = [f"-m addrtype {other_hook} LOCAL -j RETURN"] * is_nested + rules
    for name, group in family.addresses.items():
        sources = (f"-s {address} -j ACCEPT" for address in group)
        chains[PREFIX + name.upper()] = ["-m conntrack --ctstate ESTABLISHED -j ACCEPT", *sources]
    return chains


def _end_of_chain(rules: list[str]) -> int:
    """Return the index after the last rule, but before those that Calico keeps moving to the very end."""
    others = [rule for rule in rules if not rule.startswith(f"-j {PREFIX}")]
    while others and re.search(r'--comment "?cali:.* -j (ACCEPT|MARK)\b', others[-1]):
        others.pop()
    return len(others)


def iptables_changes(chains: Chains, wanted: Chains) -> list[str]:
    """Return the lines for iptables-restore, or none if our chains are complete and in their places."""
    existing_chains = {name: rules for name, rules in chains.items() if name.startswith(PREFIX)}
    jumps = {
        (chain, index, rule)
        for chain, rules in chains.items()
        for index, rule in enumerate(rules)
        if rule.startswith(f"-j {PREFIX}")
    }
    desired_jumps: set[tuple[str, int, str]] = set()
    for hook in ("INPUT", "FORWARD"):
        if PREFIX + hook in wanted:
            chain, index = default_verdict(chains, hook) or (hook, _end_of_chain(chains[hook]))
            # Both hooks can end in the same chain, where the second jump then follows the first.
            desired_jumps.add(
                (chain, index + sum(jump[0] == chain for jump in desired_jumps), f"-j {PREFIX}{hook}")
            )
    # iptables prints rules in another spelling, so only their number and their ports are compared.
    ports = [
        {name: [re.findall(r"--dport (\S+)", rule) for rule in rules] for name, rules in chain_set.items()}
        for chain_set in (existing_chains, wanted)
    ]
    if jumps == desired_jumps and ports[0] == ports[1]:
        return []
    return [
        *(f":{name} -" for name in existing_chains | wanted),
        *(f"-A {name} {rule}" for name, rules in wanted.items() for rule in rules),
        *(f"-D {chain} {rule}" for chain, _, rule in jumps),
        *(f"-I {chain} {index + 1} {rule}" for chain, index, rule in sorted(desired_jumps)),
        *(f"-X {name}" for name in existing_chains.keys() - wanted.keys()),
    ]


def apply_iptables(configuration: Configuration, *, force: bool) -> bool:
    """Return whether rules were written. Without `force`, that happens only if some are out of place."""
    if not (force or configuration.rules or configuration.forward):
        return False
    has_changed, tables = False, read_tables(configuration)
    restricted_ports = iptables_restrictions(configuration, tables)
    for version, program in IPTABLES.items():
        family = configuration.for_ip_version(version)
        is_needed = bool(family.rules or family.forward)
        if program not in tables or not (force or is_needed):
            continue
        if (chains := tables[program]) is None:
            has_changed |= _withdraw_from_foreign_table(program, everything=not is_needed)
            continue
        desired_chains = build_desired_chains(family, version, chains, restricted_ports)
        if force:
            chains |= {name: [] for name in chains if name.startswith(PREFIX)}
        if lines := iptables_changes(chains, desired_chains):
            _run_command(
                f"{program}-restore", "--wait", "--noflush", text="\n".join(["*filter", *lines, "COMMIT\n"])
            )
            has_changed = True
    return has_changed


def _withdraw_from_foreign_table(program: str, *, everything: bool) -> bool:
    """Delete our public rules, or all, from a table that iptables could handle when we added them."""
    table, chain = " ".join(_table(program)), ""
    rules, chains = [], []
    for line in _list_table(program).splitlines() if shutil.which("nft") else ():
        text, _, handle = line.strip().rpartition(" # handle ")
        if text.startswith("chain "):
            chain = text.split()[1]
            chains += [chain] if everything and chain.startswith(PREFIX) else []
        elif (
            f"jump {PREFIX}" in text if everything else chain == f"{PREFIX}INPUT" and text.endswith("accept")
        ):
            rules.append(f"delete rule {table} {chain} handle {handle}")
    commands = rules + [f"{verb} chain {table} {name}" for verb in ("flush", "delete") for name in chains]
    if commands:
        _change_nftables("\n".join(commands))
    return bool(commands)


# -- firewalld, which keeps its rules itself


def firewalld_files(configuration: Configuration, restricted: set[str]) -> dict[str, str]:
    """Return ipsets and policies by their paths. A positive priority puts a policy after the zones' rules."""
    files: dict[str, str] = {}
    rules: dict[str, list[str]] = {"HOST": [], "ANY": []}
    for version in IPTABLES:
        family, start = configuration.for_ip_version(version), f'<rule family="ipv{version}">'
        for name, group in family.addresses.items():
            networks: Any = (ipaddress.ip_network(address, strict=False) for address in group)
            entries = "".join(
                f"<entry>{network}</entry>" for network in ipaddress.collapse_addresses(networks)
            )
            option = f'<option name="family" value="{"inet6" if version == 6 else "inet"}"/>'
            files[f"ipsets/kubeforge-{name}{version}.xml"] = (
                f'<ipset type="hash:net">{option}{entries}</ipset>'
            )
        for rule in family.rules:
            match = f'<destination address="{rule.destination}"/>' if rule.destination else ""
            if rule.ports:
                match += f'<port port="{rule.ports}" protocol="{rule.protocol}"/>'
            elif rule.protocol != "all":
                match += f'<protocol value="{_iptables_protocol(rule, version)}"/>'
            sources = [f'<source ipset="kubeforge-{name}{version}"/>' for name in rule.sources]
            sources += [""] if rule.public and rule.ports not in restricted else []
            rules["HOST"] += [f"{start}{source}{match}<accept/></rule>" for source in sources]
        for pods in family.forward:
            # firewalld itself accepts replies and translated connections, before any policy.
            selectors = [f'<source address="{pods}"/>']
            if family.exposes_pods:
                selectors.append(f'<destination address="{pods}"/>')
            elif MACHINES in family.addresses:
                machines = f'<source ipset="kubeforge-{MACHINES}{version}"/>'
                selectors.append(f'{machines}<destination address="{pods}"/>')
            rules["ANY"] += [f"{start}{selector}<accept/></rule>" for selector in selectors]
    for egress, name in (("HOST", "input"), ("ANY", "forward")):
        if rules[egress]:
            zones = f'<ingress-zone name="ANY"/><egress-zone name="{egress}"/>'
            lines = ['<policy priority="32000" target="CONTINUE">', zones, *rules[egress], "</policy>"]
            files[f"policies/kubeforge-{name}.xml"] = "\n".join(lines)
    return files


def zone_options(listing: str) -> Iterator[tuple[str, str]]:
    """Yield the options of firewall-cmd that recreate what `--list-all-zones` shows."""
    zone = ""
    for line in filter(str.strip, listing.splitlines()):
        key, _, values = line.strip().partition(":")
        if not line[0].isspace():
            zone = f"--zone={line.split()[0]}"
        elif line.strip().startswith("rule "):
            yield zone, f"--add-rich-rule={line.strip()}"
        elif key in _ZONE_SETTINGS:
            yield from ((zone, f"{_ZONE_SETTINGS[key]}={value}") for value in values.split())


def _service_has_port(name: str, wanted: Rule) -> bool:
    """Return whether a firewalld service includes a port. One that cannot be read may."""
    paths = (directory / "services" / f"{name}.xml" for directory in (FIREWALLD, FIREWALLD_DEFAULTS))
    try:
        service = ElementTree.parse(next(filter(Path.exists, paths))).getroot()
    except (StopIteration, ElementTree.ParseError):
        return True
    return (
        any(_has_port(port.get("port"), port.get("protocol"), wanted) for port in service.iter("port"))
        or any(protocol.get("value") == wanted.protocol for protocol in service.iter("protocol"))
        or any(_service_has_port(other.get("service", ""), wanted) for other in service.iter("include"))
    )


def _has_port(ports: str | None, protocol: str | None, wanted: Rule) -> bool:
    if protocol != wanted.protocol:
        return False
    is_numeric = ports and re.fullmatch(r"\d+(-\d+)?", ports)
    return not is_numeric or _contains_ports(str(ports), wanted.ports or "0-65535") is not False


def _rich_rule_restricts(text: str, wanted: Rule) -> bool:
    if not re.search(r" accept\b", text) and "source NOT" not in text:
        return False
    if match := re.search(r' port port="([^"]+)" protocol="(\w+)"', text):
        return _has_port(match[1], match[2], wanted)
    if match := re.search(r' service name="([^"]+)"', text):
        return _service_has_port(match[1], wanted)
    if match := re.search(r' protocol value="([^"]+)"', text):
        return match[1] in (wanted.protocol, "6")
    return " icmp-" not in text


def firewalld_restrictions(configuration: Configuration, listing: str) -> dict[str, str]:
    """Return the public ports that zones or policies allow for some sources, each with the reason."""
    own_sources = {address for group in configuration.addresses.values() for address in group}
    reasons: dict[str, str] = {}
    for section in re.split(r"\n(?=\S)", listing.strip()):
        name, *lines = (line.strip() for line in section.splitlines() or [""])
        values = {key: value.split() for key, _, value in (line.partition(":") for line in lines)}
        if name.startswith(_GENERATED_ZONES) or not {"HOST"} & {*values.get("egress-zones", ["HOST"])}:
            continue
        # Release 0.3 and earlier put the cluster's own addresses into the zone `trusted`.
        sources = {*values.get("sources", ())} - own_sources
        is_used = sources or {*values.get("interfaces", ())} - {"lo"} or values.get("ingress-zones")
        for rule in configuration.public_rules:
            allows_port = (
                values.get("target") == ["ACCEPT"]
                or rule.protocol in values.get("protocols", ())
                or any(
                    _has_port(port.split("/")[0], port.split("/")[-1], rule)
                    for port in values.get("ports", ())
                )
                or any(_service_has_port(service, rule) for service in values.get("services", ()))
            )
            rich_rules = (line for line in lines if line.startswith("rule "))
            if (is_used and allows_port) or any(_rich_rule_restricts(line, rule) for line in rich_rules):
                reasons.setdefault(rule.ports, f"firewalld's zone or policy {name.split()[0]}")
    return reasons


def _is_firewalld_running() -> bool:
    return bool(shutil.which("firewall-cmd")) and _command_succeeds("firewall-cmd", "--state")


def read_firewalld_restrictions(configuration: Configuration) -> dict[str, str]:
    """Our policies take effect as soon as a stopped firewalld starts, so its stored rules count too."""
    program = "firewall-cmd" if _is_firewalld_running() else "firewall-offline-cmd"
    if not configuration.public_rules or not shutil.which(program):
        return {}
    try:
        listing = "\n".join(_run_command(program, f"--list-all-{kind}") for kind in ("zones", "policies"))
    except subprocess.CalledProcessError:
        return {rule.ports: "firewalld's unreadable configuration" for rule in configuration.public_rules}
    return firewalld_restrictions(configuration, listing)


def apply_firewalld(configuration: Configuration) -> None:
    """New policies need a reload, which would discard what was added only at runtime. That is put back."""
    existing_files = {
        str(path.relative_to(FIREWALLD)): path.read_text() for path in FIREWALLD.glob("*/kubeforge-*")
    }
    is_running = _is_firewalld_running()
    zones = _run_command("firewall-cmd", "--list-all-zones") if is_running else ""
    restricted_ports = set(read_firewalld_restrictions(configuration))
    desired_files = firewalld_files(configuration, restricted_ports) if FIREWALLD.is_dir() else {}
    if desired_files == existing_files:
        return
    for name in existing_files.keys() - desired_files.keys():
        (FIREWALLD / name).unlink()
    for name, text in desired_files.items():
        (FIREWALLD / name).parent.mkdir(exist_ok=True)
        (FIREWALLD / name).with_suffix(".new").write_text(text)
        (FIREWALLD / name).with_suffix(".new").replace(FIREWALLD / name)
    if is_running:
        _run_command("firewall-cmd", "--reload")
        reloaded_options = set(zone_options(_run_command("firewall-cmd", "--list-all-zones")))
        for options in zone_options(zones):
            if options not in reloaded_options:
                _run_command("firewall-cmd", *options)


def _command_succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


# -- the metadata service, which a table of our own blocks for pods


def block_metadata_service(configuration: Configuration) -> None:
    rules = [
        f"{ip} saddr {pods} {ip} daddr {{ {METADATA[version]} }} tcp dport != 53 reject with tcp reset"
        for version, ip in ((4, "ip"), (6, "ip6"))
        for pods in _filter_by_ip_version(configuration.block_metadata, version)
    ]
    if rules:
        hook = "type filter hook forward priority filter; policy accept;"
        table = "\n".join([f"table {METADATA_TABLE} {{", "chain forward {", hook, *rules, "}", "}"])
        _change_nftables(f"table {METADATA_TABLE}\ndelete table {METADATA_TABLE}\n{table}\n")
    elif shutil.which("nft"):
        with contextlib.suppress(subprocess.CalledProcessError):  # It does not exist.
            _change_nftables(f"delete table {METADATA_TABLE}")


def _is_metadata_blocked() -> bool:
    with contextlib.suppress(subprocess.CalledProcessError):
        return "reject" in _run_command("nft", "list", "table", *METADATA_TABLE.split())
    return False


# -- what closes a port, and the command that opens it


def _iptables_remedy(program: str, chains: Chains, rule: Rule, reason: str) -> tuple[str, str]:
    """Return the firewall's name, and the command that opens a port despite the rule in `reason`."""
    ports, is_denied = rule.ports.replace("-", ":"), re.search("-j (DROP|REJECT)", reason)
    if not {"ufw-user-input", "ufw6-user-input"} & chains.keys() or (is_denied and "-A ufw" not in reason):
        return program, f"{program} -I INPUT -p {rule.protocol} --dport {ports} -j ACCEPT"
    # ufw refuses to prepend a rule while it has another one for the same traffic.
    traffic, action = f"{ports}/{rule.protocol}", "reject" if "-j REJECT" in reason else "deny"
    if is_denied:
        return "ufw", f"ufw delete {action} {traffic}; ufw prepend allow {traffic}"
    return "ufw", f"ufw allow {traffic}"


def _firewalld_command(rule: Rule) -> str:
    return f"firewall-cmd --permanent --add-port={rule.ports}/{rule.protocol} && firewall-cmd --reload"


def _is_open_in_firewalld(rule: Rule) -> bool:
    return _command_succeeds("firewall-cmd", f"--query-port={rule.ports}/{rule.protocol}")


def _nftables_command(chain: str, rule: Rule) -> str:
    return f"nft insert rule {chain} {rule.protocol} dport {rule.ports} accept"


def read_native_tables() -> dict[str, str]:
    """Return the administrator's nftables tables that filter input, by family and name, with their text."""
    tables = {}
    with contextlib.suppress(FileNotFoundError, subprocess.CalledProcessError):
        for name, chains in re.findall(
            r"^table (.+) {\n((?:\t.*\n|\n)*)", _run_command("nft", "list", "chains"), re.M
        ):
            is_generated = re.match(r"(ip6? filter|inet firewalld)$|\w+ (kube|calico|cilium)", name)
            if "filter hook input" in chains and name.startswith(("ip", "inet")) and not is_generated:
                with contextlib.suppress(subprocess.CalledProcessError):
                    tables[name] = _run_command("nft", "--stateless", "list", "table", *name.split())
    return tables


def _nftables_verdict(chains: Chains, chain: str, wanted: Rule) -> bool | None:
    """Return a chain's verdict on a port for sources that no rule names, or None without one."""
    for line in chains.get(chain, ()):
        if not (match := _NFTABLES_RULE.fullmatch(re.sub(r' comment ".*"$', "", line))):
            continue
        protocol, ports, verdict, target = match.groups()
        if protocol not in (None, "th", wanted.protocol):
            continue
        if ports and not _contains_ports(ports.strip("{ }"), wanted.ports):
            continue
        if verdict in ("accept", "drop", "reject"):
            return verdict == "accept"
        if (nested := _nftables_verdict(chains, target, wanted)) is not None:
            return nested
    return None


def closing_chains(tables: dict[str, str], wanted: Rule, versions: Collection[int]) -> Iterator[str]:
    """Yield the input chains that do not accept a port from everyone, as `FAMILY TABLE CHAIN`."""
    families = {"inet", *("ip" if version == 4 else "ip6" for version in versions)}
    for table, text in tables.items():
        blocks = re.findall(r"^\tchain (\S+) {\n((?:\t\t.*\n)*)", text, re.MULTILINE)
        chains = {name: [line.strip() for line in body.splitlines()] for name, body in blocks}
        for name, body in blocks:
            if "filter hook input" in body and table.split()[0] in families:
                verdict = _nftables_verdict(chains, name, wanted)
                if verdict is False or (verdict is None and "policy drop;" in body):
                    yield f"{table} {name}"


def _denies_by_default(program: str, chains: Chains) -> bool:
    policy = "-P INPUT DROP" in _run_command(program, "--wait", "-S", "INPUT")
    return policy or bool(default_verdict(chains, "INPUT"))


def _describe_closure(rule: Rule, firewall: str, reason: str, command: str) -> str:
    remedy = (
        f"to open it to everyone, run: {command}" if rule.public else "open it to the cluster's machines only"
    )
    return f"{firewall} closes {rule.ports}/{rule.protocol} ({reason}); {remedy}"


def _nftables_closures(tables: dict[str, str], rule: Rule, versions: Collection[int]) -> Iterator[str]:
    for chain in closing_chains(tables, rule, versions):
        reason = f"the chain {chain} does not accept it from all sources"
        yield _describe_closure(rule, "nftables", reason, _nftables_command(chain, rule))


def _ip_versions(configuration: Configuration) -> list[int]:
    return [version for version in IPTABLES if configuration.for_ip_version(version).rules]


def explain(configuration: Configuration) -> Iterator[str]:
    """Yield each firewall that does not accept the rules' ports from all of their sources."""
    tables, native_tables = read_tables(configuration), read_native_tables()
    restrictions = iptables_restrictions(configuration, tables)
    for rule in configuration.rules:
        for program in (IPTABLES[version] for version in _ip_versions(configuration)):
            if program in tables and (chains := tables[program]) is None:
                native_tables[" ".join(_table(program))] = re.sub(" # handle .*", "", _list_table(program))
            elif program in tables and chains and not accepts_everyone(chains, rule):
                own = f"--dport {rule.ports.replace('-', ':')} -j {'ACCEPT' if rule.public else PREFIX}"
                is_opened = any(own in text for text in chains.get(f"{PREFIX}INPUT", ()))
                found = restricting_rule(chains, rule)
                reason = f"the rule `{program} {found}`" if found else restrictions.get(rule.ports, "")
                if re.search("-j (DROP|REJECT)", reason) or (
                    not is_opened and _denies_by_default(program, chains)
                ):
                    firewall, command = _iptables_remedy(program, chains, rule, reason)
                    if reason and not re.search("-j (DROP|REJECT)", reason):
                        reason = f"KubeForge does not open it, because {reason} may be meant to restrict it"
                    yield _describe_closure(rule, firewall, reason or "no rule allows it", command)
        if _is_firewalld_running() and not _is_open_in_firewalld(rule):
            reason = read_firewalld_restrictions(configuration).get(rule.ports, "")
            if reason or not (FIREWALLD / "policies/kubeforge-input.xml").exists():
                reason = f"{reason} may be meant to restrict it" if reason else "no rule allows it"
                yield _describe_closure(rule, "firewalld", reason, _firewalld_command(rule))
        yield from _nftables_closures(native_tables, rule, _ip_versions(configuration))


def warnings(configuration: Configuration, directory: Path) -> Iterator[str]:
    """Yield what the administrator has to know, because clients or the cluster may be locked out."""
    if not configuration.rules:
        return
    tables = read_tables(configuration)
    reasons = iptables_restrictions(configuration, tables)
    denies = any(chains is None or _denies_by_default(program, chains) for program, chains in tables.items())
    if not denies:
        reasons = {ports: text for ports, text in reasons.items() if re.search("-j (DROP|REJECT)", text)}
    versions = _ip_versions(configuration)
    used_tables = [tables.get(IPTABLES[version]) for version in versions]
    for rule in configuration.public_rules:
        if all(chains and accepts_everyone(chains, rule) for chains in used_tables):
            reasons.pop(rule.ports, "")
    is_firewalld_running, native_tables = _is_firewalld_running(), read_native_tables()
    firewalld_reasons = read_firewalld_restrictions(configuration) if is_firewalld_running else {}
    for rule in {rule.ports: rule for rule in configuration.public_rules}.values():
        program, reason = IPTABLES[versions[0]], reasons.get(rule.ports, "")
        if rule.ports in firewalld_reasons and not _is_open_in_firewalld(rule):
            reason, firewall, command = firewalld_reasons[rule.ports], "firewalld", _firewalld_command(rule)
        elif (chains := tables.get(program)) is None:
            firewall, command = "nftables", _nftables_command(f"{' '.join(_table(program))} INPUT", rule)
        else:
            firewall, command = _iptables_remedy(program, chains, rule, reason)
        if reason:
            yield (
                f"{rule.ports}/{rule.protocol} is open only to the cluster and to the sources that your own "
                f"rules allow, because {reason} may be meant to restrict it; allow the admin host and all "
                f"other clients in {firewall}, or everyone with: {command}"
            )
        yield from _nftables_closures(native_tables, rule, versions)
    for program in (program for program, chains in tables.items() if chains is None):
        yield (
            f"{program} cannot change your nftables table {' '.join(_table(program))}, so no ports are "
            "opened there; if it drops by default, accept the cluster's traffic in it (see docs/ports.md)"
        )
    if (denies or is_firewalld_running) and (directory / "firewall.sh").exists():
        yield (
            "your firewall rules now take precedence, and the cluster's machines no longer reach all of each "
            "other's ports; if you connect through one of them, allow SSH from it in your own rules"
        )


def start(configuration: Configuration, directory: Path) -> None:
    for warning in warnings(configuration, directory):
        print(warning, flush=True)
    apply_firewalld(configuration)
    # Release 0.3 and earlier have a script that put the cluster into firewalld's zone `trusted`.
    if (previous_script := directory / "firewall.sh").exists():
        _command_succeeds("/bin/sh", str(previous_script), "stop")
        previous_script.unlink()
    block_metadata_service(configuration)
    apply_iptables(configuration, force=True)


def _ruleset_generation() -> bytes | None:
    """Return the number that each change of nftables raises, which is far cheaper than listing the rules.

    It is None if there are tables of the legacy iptables, whose changes do not count.
    """
    try:
        for name in ("ip_tables_names", "ip6_tables_names"):
            with contextlib.suppress(FileNotFoundError):
                if Path("/proc/net", name).read_text():
                    return None
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as kernel:
            kernel.settimeout(5)
            kernel.send(struct.pack("=IHHII4x", 20, _GET_GENERATION, 1, 0, 0))
            reply = kernel.recv(4096)
    except OSError:
        return None
    # The number is the first attribute, after the headers of netlink and netfilter.
    return reply[24:28] if struct.unpack_from("=H", reply, 4)[0] == _NEW_GENERATION else None


def add_firewalld_policies(configuration: Configuration) -> None:
    """Leave none of our files after a failure, because they would keep the next attempt from reloading."""
    try:
        apply_firewalld(configuration)
    except subprocess.CalledProcessError:
        for path in FIREWALLD.glob("*/kubeforge-*"):
            path.unlink()
        raise


def watch(configuration: Configuration, seconds: float) -> None:
    """Restore our rules after a flush, and move them behind rules that the administrator has added."""
    checked_generation = None
    while True:
        time.sleep(seconds)
        generation = _ruleset_generation()
        if generation is not None and generation == checked_generation:
            continue
        try:
            if configuration.block_metadata and not _is_metadata_blocked():
                block_metadata_service(configuration)
                print("restored the rules that block the metadata service", flush=True)
            if apply_iptables(configuration, force=False):
                print("another program changed the firewall; put the cluster's rules back", flush=True)
                for warning in warnings(configuration, Path("/etc/kubeforge")):
                    print(warning, flush=True)
            if configuration.rules and not any(FIREWALLD.glob("*/kubeforge-*")) and _is_firewalld_running():
                add_firewalld_policies(configuration)
                print("firewalld has started without the cluster's policies; added them", flush=True)
            checked_generation = generation
        except subprocess.CalledProcessError as error:
            print(f"{error.cmd[0]} failed and will be retried: {error.stderr.strip()}", flush=True)


def main(path: str, action: str, seconds: str = "5") -> None:
    os.environ["LC_ALL"] = "C"
    try:
        if action == "check":
            # `kubeforge plan` sends the configuration, which is not on the machine yet.
            directory = Path("/etc/kubeforge") if path == "-" else Path(path).parent
            for warning in warnings(Configuration.read(Path(path)), directory):
                print(warning)
            return
        if action == "explain":
            for line in dict.fromkeys(explain(Configuration.read(Path(path)))):
                print(line)
            return
        if action == "watch":
            watch(Configuration.read(Path(path)), float(seconds))
        start(NOTHING if action == "remove" else Configuration.read(Path(path)), Path(path).parent)
    except subprocess.CalledProcessError as error:
        sys.exit(f"{' '.join(error.cmd)} failed: {error.stderr.strip()}")


if __name__ == "__main__":
    main(*sys.argv[1:])
