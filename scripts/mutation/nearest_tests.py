"""Orders the unit and component test files by how likely they are to notice a mutant, without running them.

A test file is near if it mirrors the mutated file, if it imports it through few modules, or if it is in the
component tests of its program. It moves up further if it shares rare words with the mutated lines.
"""

import itertools
import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath

from scripts.mutation.operators import Mutant

_UNIT, _COMPONENT = "tests/unit/", "tests/component/"
_IMPORT = re.compile(r"^ *(?:from ([\w.]+) import (\([^)]*|.*)|import ([\w.]+))", re.MULTILINE)
_DEFINITION = re.compile(r" *(?:async def|def|class) (\w+)")
_TEST_FUNCTION = re.compile(r"^(?:async )?def (test_\w+).*?(?=\n\n\n|\Z)", re.MULTILINE | re.DOTALL)
#: The tests of what Ansible runs. They also cover the code that computes the roles' variables.
_ANSIBLE_SOURCE = ("roles/", "playbooks/", "templates/", "kubeforge/converge/")
_ANSIBLE_TESTS = ("tests/unit/roles/", "tests/unit/playbooks/")
_COMMON_NAMES = ("main.yml", "playbooks", "templates")
#: A test file's distance is the number of imports between it and the mutant, up to this one.
_FAR = 6
#: What is subtracted from the distance: for the mutated file's name, and for the most similar words.
_NAME_BONUS, _WORDS_BONUS = 2.0, 4.0
#: What is added for a component test, since it starts servers.
_COMPONENT_PENALTY = 1.0
_CONTEXT_LINES = 6
#: Single tests are ordered too, but only this many, from the nearest files.
_ORDERED_FILES, _ORDERED_FUNCTIONS = 20, 200


def _module_name(path: str) -> str:
    name = path.removeprefix("playbooks/collections/").removesuffix(".py").removesuffix("/__init__")
    return name.replace("/", ".")


def _imported_names(text: str) -> Iterator[str]:
    for package, names, module in _IMPORT.findall(text):
        yield package or module
        yield from (f"{package}.{name}" for name in re.findall(r"\w+", names))


def _terms(text: str) -> set[str]:
    """Returns words and pairs of words, so that `max_surge`, `--max-surge` and "max surge" are the same."""
    words = re.findall(r"[a-z][a-z0-9]+", text.lower())
    return {*words, *map(" ".join, itertools.pairwise(words))}


def _context(lines: Sequence[str], line: int) -> str:
    """Returns the lines around a line, and the names of the functions and classes that contain it."""
    context, indent = list(lines[max(0, line - 1 - _CONTEXT_LINES) : line + _CONTEXT_LINES]), math.inf
    for text in reversed(lines[:line]):
        depth = len(text) - len(text.lstrip())
        if depth < indent and text.strip() and not text.lstrip().startswith(")"):
            indent = depth
            context += _DEFINITION.findall(text)
    return "\n".join(context)


class Index:
    """The imports and words of a checkout's Python files."""

    def __init__(self, root: Path, files: Iterable[str]) -> None:
        self._root = root
        self._texts = {name: (root / name).read_text() for name in files if name.endswith(".py")}
        paths = {_module_name(name): self._stored_path(name) for name in self._texts}
        self._importers: defaultdict[str, set[str]] = defaultdict(set)
        for name, text in self._texts.items():
            for module in paths.keys() & set(_imported_names(text)):
                self._importers[paths[module]].add(name)
        self._test_terms = {
            name: _terms(text)
            for name, text in self._texts.items()
            if name.startswith((_UNIT, _COMPONENT)) and PurePosixPath(name).name.startswith("test_")
        }
        self._frequencies = Counter(itertools.chain.from_iterable(self._test_terms.values()))
        for name in self._texts:
            if name.endswith("/conftest.py") and name.startswith((_UNIT, _COMPONENT)):
                self._importers[name].update(self._tests_below(name.removesuffix("conftest.py")))

    def tests_for(self, mutant: Mutant) -> list[str]:
        """Returns all test files, the nearest first."""
        distances, similarities = self._distances(mutant.path), self._similarities(mutant, self._test_terms)
        name_words = PurePosixPath(mutant.path).name.partition(".")[0].strip("_").replace("-", "_")

        def cost(test: str) -> float:
            distance = distances.get(test, _FAR)
            is_named = distance <= 3 and name_words in PurePosixPath(test).name
            penalty = _COMPONENT_PENALTY * test.startswith(_COMPONENT)
            return distance + penalty - _NAME_BONUS * is_named - _WORDS_BONUS * similarities[test]

        return sorted(self._test_terms, key=lambda test: (cost(test), test))

    def functions_for(self, mutant: Mutant, test_files: Sequence[str]) -> list[str]:
        """Returns the names of the test functions in the first files, the most similar first."""
        functions = {
            match[1]: _terms(match[0])
            for test in test_files[:_ORDERED_FILES]
            for match in _TEST_FUNCTION.finditer(self._texts[test])
        }
        similarities = self._similarities(mutant, functions)
        return sorted(functions, key=lambda name: -similarities[name])[:_ORDERED_FUNCTIONS]

    def _stored_path(self, name: str) -> str:
        path = self._root / name
        return str(path.resolve().relative_to(self._root.resolve())) if path.is_symlink() else name

    def _tests_below(self, prefix: str | tuple[str, ...]) -> list[str]:
        return [test for test in self._test_terms if test.startswith(prefix)]

    def _distances(self, path: str) -> dict[str, int]:
        """Returns the distances of the test files that are nearer than _FAR."""
        users = set(self._importers[path])
        if not users:  # Scripts and templates are read by name, or with their directory.
            directory, _, name = path.rpartition("/")
            names = [word for word in (name, directory) if word not in _COMMON_NAMES]
            users = {user for user, text in self._texts.items() if any(word in text for word in names)}
        distances = {path: 0}
        for distance in range(1, _FAR):
            distances |= dict.fromkeys(users, distance)
            users = {importer for user in users for importer in self._importers[user]} - distances.keys()
        # Tests also reach code without importing it: through a registry, a process or Ansible.
        for source in [name for name, steps in distances.items() if steps <= 1]:
            for test, steps in self._tests_by_place(source):
                distances[test] = min(distances.get(test, _FAR), distances[source] + steps)
        return distances

    def _tests_by_place(self, source: str) -> Iterator[tuple[str, int]]:
        """Yields the tests in the mirror of a source file and of its program, each with its distance."""
        if source.startswith("tests/"):
            return
        directory = PurePosixPath(source).parent
        parts = set(directory.parts)
        if source.startswith(_ANSIBLE_SOURCE):
            parts.add("kubeforge")
            for steps, prefix in enumerate(
                _ANSIBLE_TESTS, 2 if source.endswith(".py") or source.startswith("templates/") else 1
            ):
                yield from ((test, steps) for test in self._tests_below(prefix))
        for test in self._test_terms:
            program = test.split("/")[2]
            if test.rpartition("/")[0] == f"{_UNIT}{directory}":
                yield test, 2
            elif len(directory.parts) > 2 and test.startswith(f"{_UNIT}{directory.parent}/"):
                yield test, 4
            elif test.startswith(_COMPONENT) and not parts.isdisjoint({program, *program.split("_")}):
                yield test, 2 if f"/{directory.name}/" in test else 3

    def _similarities(self, mutant: Mutant, candidates: Mapping[str, set[str]]) -> dict[str, float]:
        """Returns a value up to 1 for each candidate. Rare terms count most, and the mutated line's twice."""
        lines = (self._root / mutant.path).read_text().splitlines()
        weights: defaultdict[str, float] = defaultdict(float)
        for text in (_context(lines, mutant.line), lines[mutant.line - 1], mutant.path):
            for term in _terms(text) & self._frequencies.keys():
                weights[term] += math.log(len(self._test_terms) / self._frequencies[term]) ** 2
        scores = {
            # A long text contains more terms by chance.
            name: math.fsum(weights[term] for term in weights.keys() & terms) / (len(terms) + 1) ** 0.25
            for name, terms in candidates.items()
        }
        best = max(scores.values(), default=0) or 1
        return {name: score / best for name, score in scores.items()}
