"""What site.yml does on one machine, and the statements about it that the tables of expectations use."""

import functools
import json
import re
import shlex
import tomllib
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from kubeforge import resources
from kubeforge.inventory import model
from kubeforge.objects import manifests

UNIT_DIRECTORY = "/etc/systemd/system"
_UNIT_FILE = re.compile(rf"{UNIT_DIRECTORY}/([\w-]+(?:\.timer|\.socket)?)")
load_yaml = functools.partial(yaml.load, Loader=yaml.CSafeLoader)
_PARSERS = {".json": json.loads, ".toml": tomllib.loads, ".yaml": load_yaml}


def _text(value):
    return value if isinstance(value, str) else json.dumps(value)


def _flatten(value, path=""):
    """Yield `a.b=value` for every value. A list yields each of its items, and itself as `a.b=[x y]`."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _flatten(item, f"{path}.{key}" if path else key)
    elif isinstance(value, list):
        yield f"{path}=[{' '.join(map(_text, value))}]"
        for item in value:
            yield from _flatten(item, path)
    else:
        yield f"{path}={_text(value)}"


def _lines(text):
    lines = (line.strip() for line in text.replace("\\\n", " ").splitlines())
    return [line for line in lines if line and not line.startswith(("#", "//"))]


@dataclass
class Machine:
    name: str
    inventory: model.Inventory
    own_files: Path
    """The machine's directory in the state, with its certificates and kubeconfigs."""
    variables: dict[str, Any]
    calls: list[dict[str, Any]]

    def arguments_of(self, module):
        return [call["arguments"] for call in self.calls if call["module"] == module]

    @functools.cached_property
    def files(self):
        return {file["dest"]: file for call in self.arguments_of("files") for file in call["files"]}

    @functools.cached_property
    def units(self):
        """The lines of each unit, with those of its drop-ins."""
        result = defaultdict(list)
        for path, file in self.files.items():
            if match := _UNIT_FILE.match(path):
                result[match[1]] += _lines(file["content"])
        return dict(result)

    @functools.cached_property
    def objects(self):
        """The cluster's built-in objects by `Kind:name`, while `w1` joins."""
        values = manifests.template_values(
            self.inventory, b"CA", "abcdef.0123456789abcdef", "tomorrow", ["w1"]
        )
        objects = manifests.render(resources.path("templates/addons"), values)
        return {f"{obj['kind']}:{obj['metadata']['name']}": obj for obj in objects}

    def setting(self, unit, name):
        """Return the last value of a unit's directive, or an empty string."""
        values = [line.partition("=")[2] for line in self.units[unit] if line.startswith(f"{name}=")]
        return values[-1] if values else ""

    def command(self, unit):
        """Return the words of a unit's command, as systemd passes them."""
        command = self.setting(unit, "ExecStart")
        assert not re.search("[%$]", re.sub(r"%%|\$\$", "", command)), f"systemd would expand {command}"
        return [word.replace("%%", "%").replace("$$", "$") for word in shlex.split(command)]

    def statements(self, subject):
        """Return everything that is true of a subject. test_expectations.py describes the forms."""
        if subject[0].isupper():
            return set(_flatten(self.objects.get(subject, {})))
        return self._statements.get(subject, set())

    @functools.cached_property
    def _statements(self):
        result = defaultdict(set)
        for unit, lines in self.units.items():
            program, *flags = self.command(unit) or [""]
            result[unit] |= {*lines, *flags, f"program={program}"}
        for path, file in self.files.items():
            parse = next((parser for end, parser in _PARSERS.items() if path.endswith(end)), None)
            parse = load_yaml if file["content"].startswith(("apiVersion:", "{")) and not parse else parse
            result[path] |= set(_flatten(parse(file["content"])) if parse else _lines(file["content"]))
            result[path] |= {f"file {file['mode']} {file['owner']}", *filter(file.get, ("secret", "shared"))}
        for call in self.calls:
            module, arguments = call["module"], call["arguments"]
            if module == "files":
                for entry in arguments["directories"]:
                    result[entry["path"]].add(
                        f"directory {entry.get('mode', '0755')} {entry.get('owner', 'root')}"
                    )
                for key in ("absent", "tidy"):
                    for path in arguments[key]:
                        result[path].add(key)
            elif module == "unit":
                details = {key: call[key] for key in ("restarted_by", "throttle")}
                result[arguments["name"]] |= set(_flatten(arguments | details))
            else:
                result[f"{module}()"] |= set(_flatten(arguments | {"throttle": call["throttle"]}))
        roles = dict.fromkeys(call["role"] for call in self.calls if call["role"])
        result["roles"] = {*roles, f"[{' '.join(roles)}]"}
        firewall = self.files.get("/etc/kubeforge/firewall.json")
        for rule in json.loads(firewall["content"])["rules"] if firewall else ():
            words = [rule["protocol"], rule.get("ports"), "from", *rule.get("sources", ())]
            words += [
                rule.get("public") and "anywhere",
                "destination" in rule and f"to {rule['destination']}",
            ]
            result["firewall"].add(" ".join(filter(None, words)))
        return dict(result)

    def satisfies(self, subject, statement):
        """Return whether a statement is true. `no` negates it, and three dots stand for any text."""
        if statement.startswith("no "):
            return not self.satisfies(subject, statement.removeprefix("no "))
        pattern = re.compile(".*".join(map(re.escape, statement.split("..."))), re.DOTALL)
        return any(map(pattern.fullmatch, self.statements(subject)))


def load_table(name):
    """Return a file of `expectations/`, in which every value is text."""
    return yaml.load((Path(__file__).with_name("expectations") / f"{name}.yml").read_text(), yaml.CBaseLoader)
