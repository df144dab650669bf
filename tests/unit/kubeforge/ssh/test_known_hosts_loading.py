"""A connection loads only the keys of its own host from known_hosts."""

import paramiko
import pytest

from kubeforge.ssh import host_keys

KEY, OTHER_KEY = paramiko.ECDSAKey.generate(), paramiko.ECDSAKey.generate()


def line(name, key):
    return f"{name} {key.get_name()} {key.get_base64()}\n"


@pytest.mark.parametrize(
    ("names", "port", "looked_up"),
    [
        ("10.0.0.1", 22, "10.0.0.1"),
        ("alias,10.0.0.1", 22, "10.0.0.1"),
        (paramiko.HostKeys.hash_host("10.0.0.1"), 22, "10.0.0.1"),
        ("[10.0.0.1]:2222", 2222, "[10.0.0.1]:2222"),
    ],
    ids=["plain", "list", "hashed", "port"],
)
def test_known_hosts_loads_only_the_first_key_of_the_host(tmp_path, names, port, looked_up):
    file, client = tmp_path / "known_hosts", paramiko.SSHClient()
    others = "".join(line(f"10.0.0.1{number}", OTHER_KEY) for number in range(10))
    file.write_text(f"# comment\n\n{others}{line(names, KEY)}{line(names, OTHER_KEY)}")
    host_keys.configure_host_key_checking(client, file, "10.0.0.1", port)
    keys = client.get_host_keys()
    assert keys.keys() == [looked_up]
    assert keys.check(looked_up, KEY)
    assert not keys.check(looked_up, OTHER_KEY)
