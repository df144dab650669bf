"""A server that `tests/support/forked_programs.py` forks behaves like one that was started for real."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from control_plane.lib import linux_descriptors
from tests.support import fork_server, forked_programs

pytestmark = pytest.mark.real_start  # These tests have their own fork servers.

COMMAND = [sys.executable, "-m", "control_plane.apiserver"]
#: Replaces the API server in the working directory, and reports what a process inherits.
PROBE = """
import os, random, ssl, sys
IMPORTER = os.getpid()
def main():
    print(IMPORTER != os.getpid(), hash("text"), random.random(), ssl.RAND_bytes(16).hex(), flush=True)
    print(os.environ.get("COLOR"), os.getsid(0) == os.getpid(), *sys.argv[1:], file=sys.stderr, flush=True)
    return int(sys.stdin.read())
if __name__ == "__main__":
    sys.exit(main())
"""
STARTER = f"""
import subprocess, sys
from tests.support import forked_programs
with forked_programs.ForkServers().enabled():
    subprocess.run({COMMAND}, cwd=sys.argv[1], input=b"0", capture_output=True)
    server = subprocess.Popen({COMMAND}, cwd=sys.argv[1], stdout=subprocess.PIPE)
    print(server.pid, server.stdout.readline().split()[0].decode(), flush=True)
    server.wait()
"""


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("COVERAGE_PROCESS_CONFIG", "PYTHONHASHSEED"):
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "control_plane/apiserver").mkdir(parents=True)
    (tmp_path / "control_plane/__init__.py").touch()
    (tmp_path / "control_plane/apiserver/__main__.py").write_text(PROBE)
    return tmp_path


@pytest.fixture
def run(checkout: Path):
    def run(*arguments: str, code: int = 0, **options) -> subprocess.CompletedProcess[str]:
        command = [*COMMAND, *arguments]
        return subprocess.run(
            command, cwd=checkout, input=str(code), capture_output=True, text=True, timeout=60, **options
        )

    servers = forked_programs.ForkServers()
    with servers.enabled():
        yield run
    servers.close()


def test_first_start_is_real_and_later_ones_share_no_random_state(run) -> None:
    is_forked, hashes, numbers, secrets = zip(*(run().stdout.split() for _ in range(5)), strict=True)
    assert is_forked == ("False", "True", "True", "True", "True")
    assert len(set(numbers)) == len(set(secrets)) == 5
    assert all(hashes[index] != hashes[index + 1] for index in range(4))


def test_forked_program_has_its_arguments_environment_session_and_exit_code(run) -> None:
    blue = {**os.environ, "COLOR": "blue"}
    run(), run(env=blue)
    plain, other = run("-a", code=3), run("-b", "c", env=blue, start_new_session=True)
    assert plain.stdout.startswith("True") and other.stdout.startswith("True")
    assert (plain.returncode, plain.stderr) == (3, "None False -a\n")
    assert (other.returncode, other.stderr) == (0, "blue True -b c\n")


def test_command_with_an_option_that_a_fork_cannot_have_starts_for_real(run) -> None:
    assert [run(umask=0o77).stdout.split()[0] for _ in range(2)] == ["False", "False"]


def test_command_starts_for_real_while_forking_is_disabled(run) -> None:
    with forked_programs.disabled():
        assert [run().stdout.split()[0] for _ in range(2)] == ["False", "False"]


def test_forked_program_reports_the_signal_that_killed_it(run, checkout: Path) -> None:
    run()
    with subprocess.Popen(COMMAND, cwd=checkout, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline().startswith(b"True") and process.poll() is None
        process.terminate()
        assert process.wait(60) == -signal.SIGTERM


def test_forked_program_exits_when_the_test_process_is_killed(checkout: Path) -> None:
    command, root = [sys.executable, "-c", STARTER, checkout], Path(fork_server.__file__).parents[2]
    with subprocess.Popen(command, cwd=root, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as starter:
        pid, is_forked = starter.stdout.readline().split()
        with open(linux_descriptors.open_process(int(pid))) as exited:
            starter.kill()
            assert is_forked == b"True" and select.select([exited], [], [], 60)[0]
