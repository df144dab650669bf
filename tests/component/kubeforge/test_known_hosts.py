"""Logins obey the user's known_hosts files, host CAs and StrictHostKeyChecking."""

import json
import subprocess

import pytest

from kubeforge import errors
from kubeforge.converge import ansible
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import load
from kubeforge.providers import provisioning
from kubeforge.ssh import client as ssh
from kubeforge.ssh import masters
from kubeforge.state import local as states
from tests import sshd

pytestmark = pytest.mark.skipif(not sshd.program(), reason="needs sshd")


class Site:
    """A server, and a user whose files have names that ssh must not split or expand."""

    def __init__(self, directory):
        self.server = sshd.Sshd(directory)
        self.file = directory / "my 100% known hosts"
        self.words = {
            "name": f"[127.0.0.1]:{self.server.port}",
            **{word: self._public(name) for word, name in (("key", "host"), ("other", "key"), ("ca", "ca"))},
        }

    def _public(self, name):
        return " ".join((self.server.directory / f"{name}.pub").read_text().split()[:2])

    def machine(self, entries="", config="", **variables):
        self.file.write_text(entries.format(**self.words) + "\n")
        own_file = f'UserKnownHostsFile "{str(self.file).replace("%", "%%")}"'
        lines = (config.format(file=self.file), own_file, f"IdentityFile {self.server.key}")
        return self.server.machine(self.server.host_block() + "\n".join(lines), **variables)

    def pin(self, entry):
        self.server.known_hosts.write_text(entry.format(**self.words) + "\n")

    def pins(self):
        text = self.server.known_hosts.read_text().strip()
        for word, value in self.words.items():
            text = text.replace(value, f"{{{word}}}")
        return text

    def log_in(self, machine):
        """Return why the login failed, if it did."""
        masters.close_idle()
        try:
            with ssh.connect(machine, self.server.known_hosts):
                return ""
        except ssh.Unreachable as error:
            return f"{error.cause} | {error.hint}"


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    yield site
    masters.close_idle()
    site.server.stop()


@pytest.mark.parametrize(
    ("entries", "config", "pin", "reason"),
    [
        ("{name} {other}", "", "", "has changed"),
        ("{name} {other}", "StrictHostKeyChecking no", "{name} {key}", "has changed"),
        ("[127.0.0.*]:* {other}", "", "{name} {key}", "has changed"),
        ("alias {other}", "HostKeyAlias alias", "alias {key}", "has changed"),
        ("{name} {other}", 'UserKnownHostsFile none\nGlobalKnownHostsFile "{file}"', "", "has changed"),
        ("@revoked * {key}", "", "{name} {key}", "is marked as revoked"),
        ("", "StrictHostKeyChecking yes", "", "is not known"),
        ("@cert-authority * {ca}", "", "", "is not known"),
        ("", "", "@cert-authority {name} {ca}", "is not known"),
    ],
)
def test_host_that_the_user_does_not_trust_is_refused(site, entries, config, pin, reason):
    site.server.start()
    site.pin(pin)
    message = site.log_in(site.machine(entries, config))
    assert reason in message and (reason != "has changed" or message.endswith(str(site.file)))
    assert site.server.logins() == 0 and site.pins() == pin


def test_hashed_entry_counts_and_replaces_an_outdated_pin(site):
    site.server.start()
    for entry, pin, expected in (("other", "key", "has changed"), ("key", "other", "")):
        site.pin(f"{{name}} {{{pin}}}")
        machine = site.machine(f"{{name}} {{{entry}}}", "StrictHostKeyChecking yes")
        subprocess.run(["ssh-keygen", "-H", "-f", site.file], check=True, capture_output=True)
        before, message = site.file.read_text(), site.log_in(machine)
        assert expected in message and bool(message) == bool(expected)
        assert site.pins() == "{name} {key}" and site.file.read_text() == before


def test_certified_host_is_accepted_and_its_ca_is_pinned(site):
    command = ["ssh-keygen", "-q", "-s", site.server.ca, "-h", "-I", "w1", "-n", "127.0.0.1"]
    subprocess.run([*command, f"{site.server.host_key}.pub"], check=True)
    site.server.start(f"HostCertificate {site.server.host_key}-cert.pub")
    assert site.log_in(site.machine("@cert-authority * {ca}", "StrictHostKeyChecking yes")) == ""
    assert site.pins() == "@cert-authority {name} {ca}"
    assert site.log_in(site.machine()) == "", "on another admin host"
    assert "revoked" in site.log_in(site.machine("@revoked * {ca}"))


def test_created_machine_is_not_mistaken_for_an_earlier_one_at_its_address(site, tmp_path):
    site.server.start()
    states.write_atomic(key := tmp_path / "machines/id_ed25519", site.server.key.read_bytes())
    site.pin("{name} {key}")
    machine = site.machine("{name} {other}", "StrictHostKeyChecking yes", ansible_ssh_private_key_file=key)
    assert site.log_in(machine) == ""
    assert site.pins() == "{name} {key}"


def test_ansible_obeys_an_entry_that_is_newer_than_its_inventory(site, tmp_path, monkeypatch):
    site.server.start()
    site.pin("{name} {key}")
    site.machine("{name} {key}")
    (tmp_path / "ansible.cfg").write_text("")
    monkeypatch.setenv("ANSIBLE_CONFIG", str(tmp_path))
    arguments = f"-F {site.server.client_config} -o StrictHostKeyChecking=no"
    (tmp_path / "hosts").write_text(
        f"[control_plane]\nnode1 kubeforge_address=10.0.0.1 ansible_ssh_args='{arguments}'\n"
    )
    inventory, state = load.load(tmp_path / "hosts"), states.ClusterState(tmp_path)
    converge.write_ansible_inventory(inventory, state, {})
    inventory = provisioning.with_connections(inventory, state)
    play = [{"hosts": "all", "vars": {"ansible_become": False}, "tasks": [{"ansible.builtin.raw": "true"}]}]
    (tmp_path / "play.yml").write_text(json.dumps(play))
    monkeypatch.setattr(ansible.resources, "path", lambda name: tmp_path / name)
    converge.play(inventory, state, lambda *_: None, playbook="play.yml", log_name="test")
    site.machine("{name} {other}")
    with pytest.raises(errors.ConvergeError, match="does not trust its host key"):
        converge.play(inventory, state, lambda *_: None, playbook="play.yml", log_name="test")
    assert site.server.logins() == 1


def test_generated_inventory_does_not_override_the_users_settings(site, tmp_path):
    (tmp_path / "hosts").write_text("[control_plane]\ncp1 ansible_host=10.0.0.1\n")
    inventory, state = load.load(tmp_path / "hosts"), states.ClusterState(tmp_path / "a b")
    converge.write_ansible_inventory(inventory, state, {})
    (machine,) = provisioning.with_connections(inventory, state).machines
    assert not machine.variables["ansible_ssh_common_args"]
