"""The program that repeats recorded tasks in check mode, run as it is on a machine."""

import grp
import hashlib
import os
import pwd
import subprocess
import sys

import pytest
from ansible_collections.kubeforge.machine.plugins.plugin_utils import protocol


def check_drift(*calls):
    request = protocol.encode_request(("files", "facts", "drift"), {"calls": calls}, check=True)
    output = subprocess.check_output([sys.executable, "-I", "-c", protocol.START], input=request)
    result = protocol.parse_result(output.decode())
    return result["drift"] if "drift" in result else result["msg"]


@pytest.mark.parametrize(
    ("damage", "reported"),
    [
        ("true", ""),
        ("echo x >>file", "file differs"),
        ("chmod 644 file", "has work"),
        ("rm file", "No such"),
        ("touch old", "has work"),
    ],
)
def test_drift_of_a_recorded_file_is_reported_and_not_repaired(tmp_path, damage, reported):
    path = tmp_path / "file"
    path.write_text("secret")
    path.chmod(0o600)
    owner = {"owner": pwd.getpwuid(os.getuid()).pw_name, "group": grp.getgrgid(path.stat().st_gid).gr_name}
    file = {
        "dest": str(path),
        "mode": "0600",
        "secret": True,
        "sha256": hashlib.sha256(b"secret").hexdigest(),
        **owner,
    }
    params = {"files": [file], "absent": [str(tmp_path / "old")], "directories": [], "tidy": []}
    call = {"task": "Configure", "programs": ["files"], "params": params, "observed": {}}
    subprocess.run(damage, shell=True, cwd=tmp_path, check=True)
    for _ in range(2):
        difference = check_drift(call)
        assert reported in difference and bool(difference) == bool(reported)


def test_changed_machine_fact_is_reported_as_drift():
    call = {"task": "Inspect", "programs": ["facts"], "params": {}}
    assert check_drift(call | {"observed": {"architecture": os.uname().machine}}) == ""
    assert "Inspect" in check_drift(call | {"observed": {"memory": 1}})
