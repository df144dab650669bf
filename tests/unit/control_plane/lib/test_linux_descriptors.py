import os
import select
import subprocess

import pytest

from control_plane.lib import linux_descriptors


@pytest.fixture(autouse=True, params=["as built", "for an old glibc"])
def python_build(request, monkeypatch):
    if request.param == "for an old glibc":
        monkeypatch.delattr(os, "memfd_create", raising=False)
        monkeypatch.delattr(os, "pidfd_open", raising=False)


def test_a_memory_file_keeps_its_content_and_is_not_inherited():
    with open(linux_descriptors.open_memory("key"), "w+b", buffering=0) as file:
        file.write(b"secret")
        assert os.pread(file.fileno(), 10, 0) == b"secret"
        assert os.readlink(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:key")
        assert not os.get_inheritable(file.fileno())


def test_a_process_descriptor_becomes_readable_at_the_exit():
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process,
        open(linux_descriptors.open_process(process.pid), "rb") as exited,
    ):
        assert not select.select([exited], [], [], 0)[0]
        process.stdin.close()
        assert select.select([exited], [], [], 60)[0]
    with pytest.raises(ProcessLookupError):
        linux_descriptors.open_process(process.pid)
