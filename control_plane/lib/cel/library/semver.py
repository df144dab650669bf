"""Semantic versions.

Source: k8s.io/apiserver/pkg/cel/library/semverlib.go, github.com/blang/semver/v4, semver.org 2.0.0.
"""

import re
from typing import Final

from control_plane.lib.cel import functions, types, values
from control_plane.lib.cel.errors import EvaluationError
from control_plane.lib.cel.library.standard import go_quote
from control_plane.lib.cel.types import BOOL, INT, STRING

_SEMVER: Final = types.Type("struct", "kubernetes.Semver")
_IDENTIFIER: Final = re.compile(r"[0-9A-Za-z-]+", re.ASCII)
_DIGITS: Final = re.compile(r"[0-9]+", re.ASCII)


class Semver(values.Opaque):
    """A semantic version. ``pre`` has the pre-release identifiers. Comparisons ignore build metadata."""

    __slots__ = ("build_metadata", "major_minor_patch", "prerelease")
    cel_type = _SEMVER

    def __init__(
        self, numbers: tuple[int, int, int], pre: tuple[int | str, ...], build: tuple[str, ...]
    ) -> None:
        self.major_minor_patch = numbers
        self.prerelease = pre
        self.build_metadata = build

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Semver) and self.compare(other) == 0

    def __hash__(self) -> int:
        return hash((self.major_minor_patch, self.prerelease))

    def compare(self, other: Semver) -> int:
        if self.major_minor_patch != other.major_minor_patch:
            return -1 if self.major_minor_patch < other.major_minor_patch else 1
        if bool(self.prerelease) != bool(other.prerelease):
            return -1 if self.prerelease else 1
        for left, right in zip(self.prerelease, other.prerelease, strict=False):
            if left == right:
                continue
            if isinstance(left, int) != isinstance(right, int):
                return -1 if isinstance(left, int) else 1
            return -1 if left < right else 1  # type: ignore[operator]
        return (len(self.prerelease) > len(other.prerelease)) - (len(self.prerelease) < len(other.prerelease))


def _parse_number(text: str, component: str) -> int:
    if not _DIGITS.fullmatch(text):
        raise EvaluationError(f"Invalid character(s) found in {component} number {go_quote(text)}")
    if len(text) > 1 and text[0] == "0":
        raise EvaluationError(
            f"{component.capitalize()} number must not contain leading zeroes {go_quote(text)}"
        )
    if len(text) > 20 or int(text) >= 2**64:
        raise EvaluationError(f"strconv.ParseUint: parsing {go_quote(text)}: value out of range")
    return int(text)


def parse(text: str) -> Semver:
    """Strictly parses a semantic version.

    Raises: EvaluationError.
    """
    if not text:
        raise EvaluationError("Version string empty")
    parts = text.split(".", 2)
    if len(parts) != 3:
        raise EvaluationError("No Major.Minor.Patch elements found")
    major, minor = _parse_number(parts[0], "major"), _parse_number(parts[1], "minor")
    patch_text, plus_sign, build_text = parts[2].partition("+")
    patch_text, dash, pre_text = patch_text.partition("-")
    patch = _parse_number(patch_text, "patch")
    prerelease: list[int | str] = []
    for identifier in pre_text.split(".") if dash else ():
        if not identifier:
            raise EvaluationError("Prerelease is empty")
        if _DIGITS.fullmatch(identifier):
            if len(identifier) > 1 and identifier[0] == "0":
                raise EvaluationError(
                    f"Numeric PreRelease version must not contain leading zeroes {go_quote(identifier)}"
                )
            prerelease.append(int(identifier[:30]))
        elif _IDENTIFIER.fullmatch(identifier):
            prerelease.append(identifier)
        else:
            raise EvaluationError(f"Invalid character(s) found in prerelease {go_quote(identifier)}")
    build = build_text.split(".") if plus_sign else []
    for identifier in build:
        if not identifier:
            raise EvaluationError("Build meta data is empty")
        if not _IDENTIFIER.fullmatch(identifier):
            raise EvaluationError(f"Invalid character(s) found in build meta data {go_quote(identifier)}")
    return Semver((major, minor, patch), tuple(prerelease), tuple(build))


def _normalize_version(text: str) -> str:
    """Removes a leading v and leading zeros, and adds missing minor and patch numbers."""
    parts = text.removeprefix("v").split(".", 2)
    for index, component in enumerate(parts):
        if len(component) > 1:
            stripped_component = component.lstrip("0")
            parts[index] = (
                stripped_component
                if stripped_component[:1] in tuple("0123456789")
                else "0" + stripped_component
            )
    if len(parts) < 3:
        if "+" in parts[-1] or "-" in parts[-1]:
            raise EvaluationError("short version cannot contain PreRelease/Build meta data")
        parts += ["0"] * (3 - len(parts))
    return ".".join(parts)


def _string_to_semver(text: str, normalize: bool = False) -> Semver:
    return parse(_normalize_version(text) if normalize else text)


def _is_semver(text: str, normalize: bool = False) -> bool:
    try:
        _string_to_semver(text, normalize)
    except EvaluationError:
        return False
    return True


def register(registry: functions.Registry) -> None:
    functions.PYTHON_TYPES["kubernetes.Semver"] = Semver
    registry.types_by_name["kubernetes.Semver"] = _SEMVER
    add, add_member = registry.add, registry.add_member_function
    add("semver", "string_to_semver", (STRING,), _SEMVER, _string_to_semver)
    add("semver", "string_bool_to_semver", (STRING, BOOL), _SEMVER, _string_to_semver)
    add("isSemver", "is_semver_string", (STRING,), BOOL, _is_semver)
    add("isSemver", "is_semver_string_bool", (STRING, BOOL), BOOL, _is_semver)
    add_member(
        "isGreaterThan", "semver_is_greater_than", (_SEMVER, _SEMVER), BOOL, lambda a, b: a.compare(b) > 0
    )
    add_member("isLessThan", "semver_is_less_than", (_SEMVER, _SEMVER), BOOL, lambda a, b: a.compare(b) < 0)
    add_member("compareTo", "semver_compare_to", (_SEMVER, _SEMVER), INT, lambda a, b: a.compare(b))
    add_member("major", "semver_major", (_SEMVER,), INT, lambda version: version.major_minor_patch[0])
    add_member("minor", "semver_minor", (_SEMVER,), INT, lambda version: version.major_minor_patch[1])
    add_member("patch", "semver_patch", (_SEMVER,), INT, lambda version: version.major_minor_patch[2])
