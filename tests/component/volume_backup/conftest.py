"""One site for each test file, with a directory as its backup target. The tests need root and restic."""

import contextlib
import io
from collections.abc import Iterator
from typing import Any

import pytest

from kubeforge.cli import common, main
from kubeforge.state import encryption
from kubeforge.volumes import agents
from tests.component.controller_manager.manager import Manager
from tests.component.live_apiserver import launcher  # noqa: F401  (a fixture)
from tests.component.volume_backup.backup_site import Site, Volumes


@pytest.fixture(scope="module")
def site(launcher: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:  # noqa: F811
    server, directory = launcher(), tmp_path_factory.mktemp("site")
    manager = Manager(server, directory)
    # The nodes have no kubelets, and the tests say whether they are ready.
    manager.start("--leader-elect=false", "--controllers=*,-node-lifecycle-controller")
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
        new_site = Site(server, directory, str(directory / "target"), {})
        try:
            new_site.start()
            yield new_site
        finally:
            new_site.close()
            manager.stop()
            server.stop()


@pytest.fixture
def volumes(site: Site, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Volumes:
    monkeypatch.setattr(agents.Agents, "run_script", site.agents().run_script)
    monkeypatch.setattr(common, "working", lambda *_: contextlib.nullcontext())

    def run(arguments: str, expect: int = 0, answer: str = "", command: str = "volumes") -> str:
        monkeypatch.setattr("sys.stdin", io.StringIO(answer))
        code = main.run([command, *arguments.split(), "-i", str(site.inventory.path)])
        printed = capfd.readouterr()
        assert code == expect and "Traceback" not in printed.err, printed
        return printed.out if "-o json" in arguments else printed.out + printed.err

    return run
