"""Stores the nodes' amounts of resources, whose names kubelets and tenants choose."""

from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

BASE_RESOURCES = ("cpu", "memory", "ephemeral-storage", "pods")
MAX_COLUMNS = 256


class ResourceColumns:
    """Maps a resource to its amount in each row. A resource that no row has reads as zeros.

    One Node can name tens of thousands of resources. So only the base resources always have a column. The
    others are stored by row, and get one when it is read. Do not keep such a column across changes.
    """

    def __init__(self, rows: int) -> None:
        self._row_count = rows
        self._columns = {name: np.zeros(rows, dtype=np.int64) for name in BASE_RESOURCES}
        #: The amounts of the other resources, by name and row. None of them is zero.
        self._amounts: dict[str, dict[int, int]] = {}
        self._names_by_row: dict[int, set[str]] = {}

    def __contains__(self, name: object) -> bool:
        return name in self._amounts or name in BASE_RESOURCES

    def __getitem__(self, name: str) -> NDArray[np.int64]:
        column = self._columns.get(name)
        if column is None:
            if len(self._columns) >= MAX_COLUMNS:
                del self._columns[next(key for key in self._columns if key not in BASE_RESOURCES)]
            column = self._columns[name] = np.zeros(self._row_count, dtype=np.int64)
            for row, amount in self._amounts.get(name, {}).items():
                column[row] = amount
        return column

    def get(self, name: str, default: Any = None) -> Any:
        """Returns the column, or ``default`` if no row has the resource."""
        return self[name] if name in BASE_RESOURCES or name in self._amounts else default

    def items(self) -> Iterable[tuple[str, NDArray[np.int64]]]:
        return ((name, self[name]) for name in (*BASE_RESOURCES, *self._amounts))

    def add(self, row: int, amounts: Mapping[str, int], sign: int) -> None:
        for name, amount in amounts.items():
            if name in BASE_RESOURCES:
                self._columns[name][row] += sign * amount
            else:
                self._set(row, name, self._amounts.get(name, {}).get(row, 0) + sign * amount)

    def set_row(self, row: int, amounts: Mapping[str, int]) -> bool:
        """Replaces all amounts of a row, and returns whether any has changed."""
        has_changed = False
        for name in {*BASE_RESOURCES, *self._names_by_row.get(row, ()), *amounts}:
            is_base, amount = name in BASE_RESOURCES, amounts.get(name, 0)
            if amount != (self._columns[name][row] if is_base else self._amounts.get(name, {}).get(row, 0)):
                has_changed = True
                if is_base:
                    self._columns[name][row] = amount
                else:
                    self._set(row, name, amount)
        return has_changed

    def _set(self, row: int, name: str, amount: int) -> None:
        amounts, names = self._amounts.setdefault(name, {}), self._names_by_row.setdefault(row, set())
        if amount:
            amounts[row] = amount
            names.add(name)
        else:
            amounts.pop(row, None)
            names.discard(name)
            if not amounts:
                del self._amounts[name]
        if name in self._columns:
            self._columns[name][row] = amount

    def grow(self, rows: int) -> None:
        added, self._row_count = rows - self._row_count, rows
        self._columns = {name: np.pad(self._columns[name], (0, added)) for name in BASE_RESOURCES}
