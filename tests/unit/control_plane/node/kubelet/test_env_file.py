"""Environment from files that an init container has written."""

import os
from pathlib import Path

import pytest

from control_plane.node.kubelet.volumes import env_file
from control_plane.node.kubelet.volumes.payload import VolumeError

TEXT = """
# comment
 A='one # two $X' # three
B='first
  second'
C= 'other word'
D=''
"""


@pytest.mark.parametrize(
    ("key", "value"), [("A", "one # two $X"), ("B", "first\n  second"), ("C", ""), ("D", ""), ("E", "")]
)
def test_env_file_quoted_values_are_read_literally(key: str, value: str) -> None:
    assert env_file.parse(TEXT, key) == value


@pytest.mark.parametrize("line", ["A", "='x'", "A ='x'", "A=x", 'A="x"', "A=", "A='x", "A='x'y"])
def test_malformed_env_file_line_is_rejected(line: str) -> None:
    with pytest.raises(ValueError, match="line 2"):
        env_file.parse(f"Z='z'\n{line}", "A")


def test_env_file_outside_its_volume_is_not_read(tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    (volume / "sub").mkdir(parents=True)
    (volume / "sub" / "env").write_text("A='x'")
    (volume / "inside").symlink_to("sub/env")
    (tmp_path / "secret").write_text("A='secret'")
    (volume / "outside").symlink_to("../secret")
    os.mkfifo(volume / "pipe")
    assert env_file.read(str(volume), "sub/env", "A") == env_file.read(str(volume), "inside", "A") == "x"
    for path in ("outside", "../secret", "pipe", "sub", "nothing"):
        with pytest.raises(VolumeError, match="couldn't parse env file"):
            env_file.read(str(volume), path, "A")
