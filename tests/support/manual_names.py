"""Finds the names in the manual that the repository no longer has: identifiers, settings and paths."""

import fnmatch
import functools
import re
import subprocess
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from kubeforge.config import schema

ROOT = Path(__file__).parents[2]
_CODE = re.compile(r"`([^`\n]+)`")
#: The starts of names that look like our Python names or settings, but are something else.
FOREIGN = (
    *("kubeforge.io", "kubeforge.machine", "kubeforge.scheduler"),
    *("api.v1", "dns.admin", "dns.name", "local.machines", "IP_AUTODETECTION_METHOD"),
)
_FILE_OR_HOST = (".conf", ".yaml", ".yml", ".json", ".crt", ".key", ".service", ".org", ".com", ".io")
_IDENTIFIER = re.compile(r"(?:\w+\.)*(\w+)(?:\(.*\))?")
_CONSTANT = re.compile(r"_?[A-Z][A-Z0-9]*(?:_[A-Z0-9]+)+|_[A-Z]+")
_NAME_IN_FILE = re.compile(r"`(\w+)`\s+in\s+`([\w/]+\.py)`")
_PYTHON_NAME = re.compile(r"((?:kubeforge|control_plane(?=\.\w+\.))(?:\.\w+)+)(?:\(.*\))?")
_SETTING = re.compile(r"((\w+)(?:\.[a-z0-9_]+)+)(?:: .*)?")
_PYTHON_FILE = re.compile(r"([\w*./-]+\.py)(?:::(\w+))?")
_DIRECTORIES = ("control_plane/", "kubeforge/", "tests/", "scripts/", "roles/", "playbooks/", "benchmarks/")


@functools.cache
def _files() -> list[str]:
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return [name for name in names if (ROOT / name).is_file()]


@functools.cache
def _words() -> set[bytes]:
    """The words of the code."""
    separators = bytes(byte if chr(byte).isalnum() or chr(byte) == "_" else 32 for byte in range(256))
    words: set[bytes] = set()
    for name in _files():
        if not name.endswith((".md", ".png")) and not name.startswith("tests/unit/"):
            words.update(
                (ROOT / name).read_bytes().translate(separators).split(), re.split(rb"\W", name.encode())
            )
    return words


def _has_word(file: Path, word: str) -> bool:
    return re.search(rf"\b{word}\b", file.read_text()) is not None


def _python_name_exists(name: str) -> bool:
    path, parts = ROOT, name.split(".")
    while parts and (path / parts[0] / "__init__.py").is_file():
        path /= parts.pop(0)
    is_module = bool(parts) and (path / f"{parts[0]}.py").is_file()
    file = path / (f"{parts.pop(0)}.py" if is_module else "__init__.py")
    return all(_has_word(file, part) for part in parts)


def _setting_exists(kind: Any, parts: list[str]) -> bool:
    structs = [member for member in (kind, *typing.get_args(kind)) if isinstance(member, msgspec.StructMeta)]
    if not parts or not structs:
        return True
    fields = {field.encode_name: field.type for struct in structs for field in msgspec.structs.fields(struct)}
    return parts[0] in fields and _setting_exists(fields[parts[0]], parts[1:])


def _matching_files(pattern: str) -> list[Path]:
    return [
        ROOT / name for name in fnmatch.filter(_files(), pattern) or fnmatch.filter(_files(), f"*/{pattern}")
    ]


def _exists(name: str) -> bool:
    if match := _PYTHON_FILE.fullmatch(name):
        return any(not match[2] or _has_word(file, match[2]) for file in _matching_files(match[1]))
    if name.startswith(_DIRECTORIES) and re.fullmatch(r"[\w*./-]+", name):
        return bool(fnmatch.filter(_files(), f"{name}*"))
    if match := _PYTHON_NAME.fullmatch(name):
        return _python_name_exists(match[1])
    if (match := _SETTING.fullmatch(name)) and match[2] in schema.ClusterSettings.__struct_fields__:
        return name.endswith(_FILE_OR_HOST) or _setting_exists(schema.ClusterSettings, match[1].split("."))
    if match := _IDENTIFIER.fullmatch(name):
        # Any other word may be Kubernetes' or another program's.
        is_ours = _CONSTANT.fullmatch(match[1]) or ("_" in match[1] and name.endswith(")"))
        return not is_ours or match[1].encode() in _words()
    return True


def unknown_names(text: str) -> Iterator[str]:
    for name in dict.fromkeys(_CODE.findall(text)):
        if not name.startswith(FOREIGN) and not _exists(name):
            yield name
    for name, path in _NAME_IN_FILE.findall(text):
        if not any(_has_word(file, name) for file in _matching_files(path)):
            yield f"{name} in {path}"
