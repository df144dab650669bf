"""Rewrites a machine's unit and configuration files with only their safe values; pure.

The files may have been edited by hand, so comments are dropped, and so is a file that cannot be parsed.
"""

import re
import shlex
import tomllib
from collections.abc import Iterator

import yaml

from control_plane.api import yaml_merges
from kubeforge.support.safe_values import MASK, Filter

#: The systemd directives that cannot hold a credential.
_DIRECTIVES = re.compile(
    r"Description|After|Before|Wants|WantedBy|Requires\w*|BindsTo|PartOf|Conflicts|Alias|Condition\w+|Type|User"
    r"|Group|UMask|Restart\w*|StartLimit\w+|Timeout\w+|Kill\w+|Limit\w+|OOM\w+|Delegate|Slice|Tasks\w+|CPU\w+"
    r"|Memory\w+|IO\w+|Nice|Protect\w+|Private\w+|Restrict\w+|SystemCall\w+|NoNewPrivileges|LockPersonality"
    r"|\w*Capabilit\w+|\w+Directory\w*|\w+Paths|EnvironmentFile|SuccessExitStatus"
)
_UNIT_FILE = re.compile(r"# /(etc|lib|usr|run)/[\w./@+-]+|\[\w+\]|")
#: The starts of the lines that KubeForge writes for the API load balancer.
_HAPROXY = re.compile(
    r"(global|defaults|frontend|backend|default_backend|bind|mode|balance|maxconn|retries|timeout|log|user|group"
    r"|chroot|hard-stop-after|(cli|srv)tcpka-\w+|server|default-server|use-server|stats socket"
    r"|option (?!httpchk)|option httpchk GET /readyz$|http-check expect|tcp-request content)\b"
)
_FILE_HEADER = re.compile(r"^==> (.+) <==$", re.MULTILINE)


def redact_units(text: str, safe: Filter) -> str:
    """Filters the output of ``systemctl cat``."""
    lines = text.replace("\\\n", " ").splitlines()
    return "".join(f"{safe_line}\n" for line in lines for safe_line in _redact_unit_line(line.strip(), safe))


def _redact_unit_line(line: str, value_filter: Filter) -> Iterator[str]:
    directive, _, value = line.partition("=")
    if _UNIT_FILE.fullmatch(line) or _DIRECTIVES.fullmatch(directive):
        yield line
    elif directive.isalpha():
        try:
            arguments = shlex.split(value)
        except ValueError:
            arguments = [value]
        if directive.startswith("Exec") or directive == "Environment":
            yield f"{directive}=" + " \\\n  ".join(_redact_arguments(arguments, value_filter))
        else:
            yield f"{directive}={MASK}"
            value_filter.mask_value(arguments)


def _redact_arguments(arguments: list[str], value_filter: Filter) -> Iterator[str]:
    """Filters a command line or a list of variables."""
    previous_word = ""
    for argument in arguments:
        name, equals, value = argument.partition("=")
        if equals and re.fullmatch(r"--[a-z][a-z0-9-]*|[A-Z][A-Z0-9_]*", name):
            yield f"{name}={value_filter.filter_text(name, value)}"
        elif re.fullmatch(r"--[a-z][a-z-]*|-[a-zA-Z]", argument):
            yield argument
        else:
            yield value_filter.filter_text(previous_word, argument.lstrip("-+!"))
        previous_word = argument if argument.startswith("-") and not equals else ""


def redact_config_files(text: str, safe: Filter) -> str:
    """Filters the output of ``tail -v`` for several files."""
    _, *parts = _FILE_HEADER.split(text)
    files = zip(parts[::2], parts[1::2], strict=True)
    return "".join(f"==> {path} <==\n{_redact_file(path, content, safe)}\n" for path, content in files)


def _redact_file(path: str, content: str, value_filter: Filter) -> str:
    lines = [line for line in content.splitlines() if line.strip() and not line.lstrip().startswith("#")]
    if path.endswith(".cfg"):
        return "".join(f"{line if _HAPROXY.match(line.strip()) else '    ' + MASK}\n" for line in lines)
    try:
        if path.endswith(".conf"):
            data = {name.strip(): value.strip() for name, _, value in (line.partition("=") for line in lines)}
        elif path.endswith(".toml"):
            data = tomllib.loads(content)
        elif any(isinstance(event, yaml.AliasEvent) for event in yaml.parse(content)):
            return "This file is left out, because it has YAML aliases.\n"
        else:
            data = yaml_merges.safe_load(content)
        return yaml.safe_dump(value_filter.filter_data(data), sort_keys=False)
    # PyYAML raises all of these for a scalar that does not fit its tag.
    except yaml.YAMLError, ValueError, LookupError, AttributeError, RecursionError:
        return "This file is left out, because it cannot be parsed.\n"
