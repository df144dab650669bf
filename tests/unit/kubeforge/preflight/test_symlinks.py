"""The script that follows symlinks, in a real shell."""

import shutil
import subprocess

import pytest

from kubeforge.preflight import symlinks
from kubeforge.ssh import shell


@pytest.fixture
def find_hidden(tmp_path, monkeypatch):
    """Returns the hidden directory on the way to opt/kubeforge, where only home is hidden."""
    for directory in ("home/my links", "srv/opt"):
        (tmp_path / directory).mkdir(parents=True)
    needed, hidden = f"{tmp_path}/opt/kubeforge", f"{tmp_path}/home"
    monkeypatch.setattr(symlinks, "_NEEDED", (needed,))
    monkeypatch.setattr(symlinks, "_HIDDEN", (hidden,))

    def find(links):
        for name, target in links.items():
            (tmp_path / name).symlink_to(target.format(tmp_path))
        result = subprocess.run(
            ["sh", "-c", shell.render(symlinks.script())], capture_output=True, text=True, check=True
        )
        assert not result.stderr
        return symlinks.parse(result.stdout.splitlines()) == {needed: hidden}

    return find


@pytest.mark.parametrize(
    "links",
    [
        {"opt": "home/my links"},
        {"opt": "{}/home/my links/opt", "home/my links/opt": "{}/srv/opt"},
        {"opt": "srv/../home/opt/", "home/opt": "../srv/opt"},
        {"opt": "srv/opt", "srv/opt/kubeforge": "../../home/k", "home/k": "../srv"},
        {"opt": "home/../srv/opt"},
    ],
)
def test_path_that_ends_in_or_passes_through_a_hidden_directory_is_found(find_hidden, links):
    assert find_hidden(links)


@pytest.mark.parametrize(
    "links", [{}, {"opt": "srv/opt"}, {"opt": "missing"}, {"opt": "opt"}, {"opt": "./srv/../srv//opt"}]
)
def test_other_paths_pass(find_hidden, links):
    assert not find_hidden(links)


def test_hidden_directory_that_is_a_loop_hides_nothing_else(find_hidden, tmp_path):
    shutil.rmtree(tmp_path / "home")
    assert not find_hidden({"home": "srv/loop", "srv/loop": "loop", "opt": "srv/opt"})
