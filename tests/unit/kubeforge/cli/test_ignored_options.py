"""Commands reject the combinations of options in which one would have no effect."""

from __future__ import annotations

import pytest

from kubeforge.cli import main


@pytest.mark.parametrize(
    "command",
    [
        "backup --list --fetch",
        "backup --verify --list a.tar",
        "backup --fetch a.tar",
        "dashboard --kubeconfig a -i b",
    ],
)
def test_option_without_effect_is_a_usage_error(command: str) -> None:
    assert main.run(command.split()) == 64
