"""Generates object names from ``generateName``.

Source: k8s.io/apiserver/pkg/storage/names/generate.go.
"""

from __future__ import annotations

import random
from typing import Final

_ALPHABET: Final = "bcdfghjklmnpqrstvwxz2456789"
_MAX_BASE: Final = 58


def generate(base: str) -> str:
    return base[:_MAX_BASE] + "".join(random.choices(_ALPHABET, k=5))
