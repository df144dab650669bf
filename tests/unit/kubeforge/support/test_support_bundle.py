"""A support bundle keeps only the values that are known to be safe."""

import datetime
import tarfile
import time
from pathlib import Path

import pytest
import yaml

from kubeforge.cli import main
from kubeforge.inventory import load
from kubeforge.pki import issuing as pki
from kubeforge.state import local as states
from kubeforge.support import redaction, sources
from tests.ports import free_port
from tests.support.ssh_server import SshServer

#: Every value with this word in it is a secret.
LEAK = "s3cr3t"
EXTENDER = {"urlPrefix": f"https://ext.example/{LEAK}-path", "tlsConfig": {"keyData": f"{LEAK}KeyData0"}}
SETTINGS = {
    "name": "shop",
    "datastore": "sqlite",
    "scheduler": {"config": {"percentageOfNodesToScore": 50, "extenders": [EXTENDER]}},
    "component_flags": {
        "kubelet": {"manifest-url-header": f"X-Team:{LEAK}-header", "max-pods": "50", "v": "4"},
        "kube-apiserver": {"oidc-client-id": f"{LEAK}-of-an-unlisted-flag", "event-ttl": "10m"},
    },
    "logs": {"store": "loki", "url": f"https://logs.example/push?api_key={LEAK}-query"},
    "addons": [{"name": "app", "manifests": ["app.yaml"]}],
}
UNIT = f"""\
# /etc/systemd/system/kubelet.service
[Service]
ExecStart=/opt/kubeforge/bin/kubelet \\
  --config=/var/lib/kubelet/config.yaml \\
  "--manifest-url-header=X-Other: {LEAK} with spaces" \\
  --unheard-of={LEAK}-only-on-the-machine \\
  --separate {LEAK}-argument \\
  --node-ip=192.0.2.7
Restart=always
# /etc/systemd/system/kubelet.service.d/own.conf
# the old key was {LEAK}-comment
Environment=TEAM_KEY={LEAK}-environment
SetCredential=key:{LEAK}-credential
"""
FILES = {
    "config.yaml": yaml.safe_dump({"cgroupDriver": "systemd", "staticPodURLHeader": {"X-A": [f"{LEAK}-2"]}}),
    "kube-scheduler.yaml": yaml.safe_dump({"extenders": [{"tlsConfig": {"keyData": f"{LEAK}-old-key"}}]}),
    "kube-proxy.yaml": f"broken: [{LEAK}",
    "hosts.toml": f'[host."https://mirror.example/{LEAK}-v2".header]\nx-key = "{LEAK}-toml"\n',
    "haproxy.cfg": f"defaults\n    timeout client 5s\n    stats auth admin:{LEAK}-stats\n",
}
JOURNAL = f"sent {LEAK}-header, {LEAK}-query, {LEAK}KeyData0 and {LEAK}-only-on-the-machine\n"


@pytest.fixture(scope="module")
def bundle(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    directory = tmp_path_factory.mktemp("support")
    for name, text in {**FILES, "unit": UNIT, "journal": JOURNAL}.items():
        (directory / name).write_text(text)
    programs = {
        "systemctl": f'case "$*" in cat*) cat {directory}/unit;; *status*) echo "x --y={LEAK}";; esac',
        "journalctl": f"cat {directory}/journal",
        "tail": f"cd {directory}; /usr/bin/tail -v -n +1 {' '.join(FILES)}",
    }
    (directory / "bin").mkdir()
    for name, script in programs.items():
        (directory / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / "bin" / name).chmod(0o755)
    server = SshServer({"PATH": f"{directory}/bin:/usr/bin:/bin"})
    try:
        host = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
        settings = {**SETTINGS, "api": {"host": "127.0.0.1", "port": free_port()}}
        content = {"vars": {"kubeforge": settings}, "children": {"control_plane": {"hosts": {"node1": host}}}}
        inventory = directory / "inventory.yml"
        inventory.write_text(yaml.safe_dump({"all": content}))
        state = states.ClusterState.for_inventory(inventory, "shop")
        state.create_directory()
        pki.run(load.load(inventory), state, datetime.datetime.now(datetime.UTC))
        assert main.run(["support-bundle", str(directory / "bundle.tar.gz"), "-i", str(inventory)]) == 0
    finally:
        server.close()
    return read(directory / "bundle.tar.gz")


def read(path: Path) -> dict[str, str]:
    with tarfile.open(path) as archive:
        return {entry.name.partition("/")[2]: archive.extractfile(entry).read().decode() for entry in archive}


@pytest.mark.parametrize(
    "name",
    [
        "inventory.yaml",
        *(f"machines/node1/{name}" for name in ("units.txt", "configuration.txt", "kubelet.log")),
    ],
)
def test_support_bundle_contains_no_secrets(bundle: dict[str, str], name: str) -> None:
    assert [line for line in bundle[name].splitlines() if LEAK in line] == []


def test_support_bundle_keeps_known_safe_values(bundle: dict[str, str]) -> None:
    settings = yaml.safe_load(bundle["inventory.yaml"])["settings"]
    assert (settings["name"], settings["datastore"], settings["pod_cidr"]) == (
        "shop",
        "sqlite",
        "10.244.0.0/16",
    )
    assert settings["logs"]["url"] == "https://logs.example/REDACTED"
    assert settings["scheduler"]["config"]["percentageOfNodesToScore"] == 50
    assert settings["component_flags"] == {
        "kubelet": {"manifest-url-header": "REDACTED", "max-pods": "50", "v": "4"},
        "kube-apiserver": {"oidc-client-id": "REDACTED", "event-ttl": "10m"},
    }
    for safe_value in (
        "--config=/var/lib/kubelet/config.yaml",
        "--node-ip=192.0.2.7",
        "Restart=always",
        "own.conf",
    ):
        assert safe_value in bundle["machines/node1/units.txt"]
    for safe_value in ("cgroupDriver: systemd", "timeout client 5s", "https://mirror.example/"):
        assert safe_value in bundle["machines/node1/configuration.txt"]


@pytest.mark.parametrize(
    "text",
    [
        f"GET https://logs.example/push?api_key={LEAK}",
        f'"GET /feed?watch=true&k={LEAK} HTTP/1.1"',
        f"https://ana@example.com:{LEAK}@proxy.example:3128/",
        f"https://ana:{LEAK}/with#signs@proxy.example/",
        f"+    keyData: {LEAK}",
        f"+  --manifest-url-header=X-Team:{LEAK} \\",
        f"X-Api-Key: {LEAK}",
        f'level=error password="two words {LEAK}"',
        f'password="a\\"{LEAK}"',
        f"PASSWORD = 'two words {LEAK}'",
        f"token: {LEAK}",
        f"db_pwd=a&{LEAK}",
        f'{{"client_secret" : "{LEAK}"}}',
        f'{{\\"password\\":\\"{LEAK}\\"}}',
        f'{{"auth":"{LEAK}"}}',
        f":token => '{LEAK}'",
        f"mysql --password {LEAK} --host db",
        f"Authorization: Token {LEAK}",
        f'Authorization: Digest username="ana", response="{LEAK}"',
        f'"Authorization":["Bearer {LEAK}"]',
        f"Cookie: theme=dark; session={LEAK}",
        f"rejected Bearer {LEAK}0123456789",
        f"https://ana:{LEAK}{'x' * 2000}@proxy.example/",
        f"{{'secret_key': '{LEAK}'}}",
        f"LS0tLS1CRUdJTiBFQyBQUklWQVRFIEtFWS0tLS0t{LEAK}",
        f"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n{LEAK}\n-----END RSA PRIVATE KEY-----",
    ],
)
def test_credentials_in_log_lines_are_masked(text: str) -> None:
    assert LEAK not in redaction.Scrubber([])(text)


@pytest.mark.parametrize("message", ['password: "a b {}"', "it's token='a b {}'", 'x\n secret="a b {}"'])
def test_credentials_in_long_event_messages_are_masked(message: str) -> None:
    for padding in range(40):
        event = {"metadata": {"name": "e"}, "message": "x " * padding + message.format(LEAK)}
        assert LEAK not in redaction.Scrubber([])(sources._dump_fields([event], ("message",)))


@pytest.mark.tier3  # It measures CPU time.
@pytest.mark.parametrize(
    "piece", ["eyJ-", "://", "://@", "--", "token ", "token=\\", "\\", "-----BEGIN ", "?a", "sig=", "sig='"]
)
def test_scrubbing_repetitive_text_costs_as_much_as_ordinary_text(piece: str) -> None:
    def cpu_seconds(text: str) -> float:
        before = time.thread_time()
        redaction.Scrubber([])(text)
        return time.thread_time() - before

    assert cpu_seconds(piece * (100_000 // len(piece))) < 20 * cpu_seconds("some words " * 10_000)


def test_ordinary_log_lines_stay_readable() -> None:
    text = "GET https://10.0.0.1:6443/api/v1/pods?watch=true&limit=500: pull https://r.example/a@sha256:ab"
    assert redaction.Scrubber([])(text) == text


def test_support_bundle_redacts_termination_messages() -> None:
    status = {"containerStatuses": [{"lastState": {"terminated": {"exitCode": 1, "message": LEAK}}}]}
    (container,) = sources._without_termination_messages({"status": status})["status"]["containerStatuses"]
    assert container["lastState"]["terminated"] == {"exitCode": 1, "message": "REDACTED"}


@pytest.mark.parametrize(
    "text",
    [
        "cannot read the secret: password: {}",
        "auth: password: {}",
        'auth: password="two words {}"',
        "credentials={{'password': '{}'}}",
        "credentials: map[password: {}]",
        "token: Bearer {}0123456789",
        "password='it''s-{}'",
        "password='it'\\''s-{}'",
        "secret: Authorization: Basic {}",
        "password='it's-{}'",
        'secret: "password": "{}"',
    ],
)
def test_masking_one_value_does_not_expose_the_next(text: str) -> None:
    assert LEAK not in redaction.Scrubber([])(text.format(LEAK))
