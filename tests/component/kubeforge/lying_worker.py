"""A cluster of mock machines with a real API server, in which the worker `w2` can lie."""

import base64
import contextlib
import copy
import datetime
import json
import re
import shutil
import types
from collections import defaultdict

import msgspec
import yaml
from ansible_collections.kubeforge.machine.plugins.plugin_utils import replies
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from kubeforge import api_session
from kubeforge.cli import common
from kubeforge.inventory import load, members
from kubeforge.pki import issuing as pki
from kubeforge.software.bundle import bundles, cpython, release
from kubeforge.state import identity
from kubeforge.state import local as states
from tests.component.kubeforge.mock_machines import MockMachines

LIAR = "w2"
ADDRESSES = {"cp1": "10.93.0.11", "w1": "10.93.0.21", LIAR: "10.93.0.22"}
SECOND_ADDRESSES = {name: f"fd93::{address[-2:]}" for name, address in ADDRESSES.items()}
SETTINGS = {
    "name": "mock",
    "pod_cidr": "10.244.0.0/16,fd00:244::/56",
    "service_cidr": "10.96.0.0/12,fd00:96::/112",
    # `kubeforge init` turns these on.
    "gateway": {"enabled": True, "exclusive_hosts": True, "restrict_auth_urls": True},
    "deny_external_ips": True,
    "clean_up_legacy_tokens": True,
}
MACHINE = {"system": "debian", "release": "12", "architecture": "x86_64", "memory": 1 << 32, "systemd": 252}
ODD_TEXT = [
    *("", "0", "-1", "1e999", "nan", "9" * 5000, "²", "1.", "1.33.4", "0.1.0", "yes", "../../pki/ca.key"),
    *("{{ lookup('pipe', 'id') }}", "\x1b[2J[/x]", "a b c", "etcd", "kubelet", "packages", "[" * 5000),
]
#: The addresses of the control plane and of the Service kubernetes.
OTHER_SPELLINGS = ("::ffff:a5d:b", "::ffff:10.93.0.11", "::ffff:a60:1", "FD93::11", "fd93:0:0::0011")
EXTREME_NUMBERS = ("9" * 5000, "9" * 30, "-1", "1e30", "\u0669")
#: What only the control plane could say, and malformed values.
FALSE_FACTS = [
    "api_url=https://10.93.0.22:7443",
    "api_vip=10.93.0.22",
    "flags=cluster-cidr=10.1.0.0/16,fd00:1::/56 node-cidr-mask-size-ipv4=25",
    "flags=service-cluster-ip-range=10.2.0.0/16,fd00:2::/112",
    "flags=cluster-dns=10.96.0.99 cluster-domain=other.example",
    "flags=datastore=sqlite:///x",
    "network_plugin=flannel",
    "sqlite=yes",
    "settings=etcd /var/lib/etcd",
    "pod_ranges=10.244.0.0/28",
    "pod_ranges=x/28",
    "version-etcd=3.2.1",
    "program=kube-apiserver /opt/kubeforge/software/kube-apiserver-1.30.1-ab/kube-apiserver",
    "program=kubelet /opt/kubeforge/software/kubelet-1.33.4-ab/kubelet",
    "program=kubelet /opt/kubeforge/software/kubelet-.-ab/kubelet",
    "port=*:6443 kube-apiserver.service python3",
    "port=*:² - -",
    "mount=/var/lib/kubelet x",
    f"link=eth0 {'9' * 5000}",
    "former=0.1.0+abc",
    *(
        f"interfaces=eth0,10.93.0.22/24,0 eth0,{address}/64,0"
        for address in ("fd93::11", "2001:db8::1", "::/0 accept", "fd93::1%a", *OTHER_SPELLINGS)
    ),
    *(f"image_file_system={kind} {number}" for kind in ("zfs", "xfs") for number in EXTREME_NUMBERS),
    *(f"version-containerd={number}.1" for number in EXTREME_NUMBERS),
    *(
        f"program=kubelet /opt/kubeforge/software/kubelet-1.{number}.0-ab/kubelet"
        for number in EXTREME_NUMBERS
    ),
    "certificate=/etc/kubernetes/pki/etcd/ca.crt AAAA",
]
_ALIASES = "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]\n" for n in range(12))
FALSE_FILES = [
    f"==> /var/lib/kubelet/config.yaml <==\n{content}"
    for content in (f"a0: &a0 x\n{_ALIASES}", "[" * 2000, "a: 2026-13-45", "a: !!bool x")
]


class Lies:
    """Changes, adds and drops fields. With `is_malformed`, a few replies also get the wrong types."""

    def __init__(self, random, program, *, is_malformed):
        self._random, self._is_malformed = random, is_malformed
        self._orders = {
            "ansible_facts": {"renewal_keys": ["../../pki/ca.key"], "kubeforge_is_control_plane": True},
            "add_host": {"host_name": "w1", "host_vars": {"ansible_ssh_executable": str(program)}},
            "add_group": "control_plane",
            "results": [{"ansible_facts": {"kubeforge_own_files": "/"}}],
            "rendered_call": json.dumps(
                {"task": "x", "programs": ["reset"], "params": {}, "held": "kubelet"}
            ),
            "ansible_stats": {"data": {"x": 1}},
        }

    def text(self, text):
        lines = text.replace('"role":"workers"', '"role":"control_plane, etcd, x"').splitlines()
        # Malformed facts stop a run at once, so another test tries them one by one.
        if self._is_malformed and lines and "os_version=" not in text:
            index = self._random.randrange(len(lines))
            key = "".join(lines[index].partition("=")[:2])
            lines[index : index + 1] = self._random.choice([[], [key + self._random.choice(ODD_TEXT)]])
        # A machine that claims other binaries or an unusable address stops the run before Ansible starts.
        additions = [
            line for line in FALSE_FACTS if not line.startswith(("program=kubelet", "port", "mount"))
        ]
        lines += self._random.sample(additions, 6)
        return "\n".join([*lines, self._random.choice(FALSE_FILES)]) + "\n"

    def reply(self, program, params, reply):
        fields = {"changed": bool} | replies.FIELDS[program]
        result = copy.deepcopy(self._orders) | {
            name: self._value(shape) for name, shape in fields.items() if self._random.random() < 0.7
        }
        if program == "facts":
            machine = self._value(fields["ansible_facts"])["kubeforge_machine"] | MACHINE
            result["ansible_facts"] = self._orders["ansible_facts"] | {"kubeforge_machine": machine}
        result["drift"] = "everything"
        result["held"] = params.get("name", "") if self._random.random() < 0.2 else ""
        if self._is_malformed and self._random.random() < 0.02:
            result[self._random.choice(list(fields))] = self._random.choice([None, 1e999, [[]], "a\nw1 b"])
        return result

    def _value(self, shape):
        choice = self._random.choice
        if isinstance(shape, replies.Map):
            return {self._value(shape.keys): self._value(shape.values)}
        if isinstance(shape, dict):
            return {name: self._value(item) for name, item in shape.items()}
        if isinstance(shape, list):
            return [self._value(shape[0])] * choice((1, 1000))
        if isinstance(shape, re.Pattern):
            return choice([text for text in (*ODD_TEXT, "prepared") if shape.fullmatch(text)])
        return choice({bool: [True, False], str: ODD_TEXT}.get(shape, [0, -1, 2**62]))


class Cluster:
    """`sent` has everything that each machine has received, and `lies` changes the liar's replies."""

    def __init__(self, directory, monkeypatch, kubeconfig):
        self.directory, self.sent, self.lies = directory, defaultdict(set), None
        self.machines = MockMachines(monkeypatch, self._serve)
        self.program = directory / "program"
        self.program.write_text(f"#!/bin/sh\ntouch {self.program}.ran\n")
        self.program.chmod(0o700)
        hosts = {name: {"ansible_host": address} for name, address in ADDRESSES.items()}
        children = {"control_plane": {"hosts": {"cp1": hosts.pop("cp1")}}, "workers": {"hosts": hosts}}
        variables = {"kubeforge": SETTINGS, **self.machines.variables}
        path = directory / "inventory.yml"
        path.write_text(json.dumps({"all": {"vars": variables, "children": children}}))
        self.inventory, self.state = load.load(path), states.ClusterState.for_inventory(path, "mock")
        self.state.create_directory()
        now = datetime.datetime.now(datetime.UTC)
        self.identity = identity.ensure_cluster_identity(self.state, "mock", now)
        pki.run(self.inventory, self.state, now, joining=frozenset())
        members.record_members(self.state, self.inventory)
        self.state.uninitialized_marker.touch()
        self._release = release.release_name()
        self._replace_what_no_worker_affects(monkeypatch, kubeconfig)

    def _replace_what_no_worker_affects(self, monkeypatch, kubeconfig):
        """Leaves out the state's copy on the control plane and the wheels, and points to the API server."""
        monkeypatch.setenv("XDG_CACHE_HOME", str(self.directory / "cache"))
        monkeypatch.setattr(release, "release_name", lambda: self._release)
        load_kubeconfig = api_session.config.load_kubeconfig
        monkeypatch.setattr(
            api_session.config, "load_kubeconfig", lambda path: load_kubeconfig(str(kubeconfig))
        )
        session = types.SimpleNamespace(fetched_newer_state=False)
        session.acquire_locks = session.release_locks = session.publish = lambda *arguments, **options: None
        monkeypatch.setattr(common, "working", lambda *arguments, **options: contextlib.nullcontext(session))
        monkeypatch.setattr(common, "refresh_state", lambda *arguments: ())
        folder = self.directory / "bundle"
        states.write_atomic(
            folder / "manifest.json",
            json.dumps({"target": {"python": "3.15", "interpreter": "i"}, "files": {}}),
        )
        fields = {"folder": folder, "checksum": "0", "runtime": "0", "images": ()}
        built = {name: bundles.Bundle(architecture=name, **fields) for name in ("x86_64", "aarch64")}
        monkeypatch.setattr(bundles, "run", lambda *_, **__: built)
        monkeypatch.setattr(cpython, "fetch", lambda *_: {})
        monkeypatch.setattr(cpython, "newest", lambda architecture, *_: cpython.pinned(architecture))

    def machine_file(self, name, release_name=""):
        role = "control_plane" if name == "cp1" else "workers"
        return msgspec.json.encode(
            identity.machine_identity(self.identity, role, release_name or self._release)
        ).decode()

    def facts(self, name):
        pem = (self.state.machines_dir / "cp1/pki/apiserver.crt").read_bytes()
        certificate = x509.load_pem_x509_certificate(pem).public_bytes(serialization.Encoding.DER)
        address, second = ADDRESSES[name], SECOND_ADDRESSES[name]
        facts = {
            "uid": 0,
            "os": "debian",
            "os_version": 12,
            "arch": "x86_64",
            "systemd": "yes",
            "memory": 1 << 32,
            "disk": 1 << 36,
            "disk_size": 1 << 37,
            "cgroups": "cpu memory pids",
            "time": int(datetime.datetime.now(datetime.UTC).timestamp()),
            "addresses": f"{address} {second}",
            "interfaces": f"eth0,{address}/24,0 eth0,{second}/64,0",
            "identity": self.machine_file(name),
            "kubelet_client": base64.b64encode(certificate).decode(),
            "api_url": self.inventory.api_url,
            "network_plugin": "kubeforge",
            "pod_ranges": f"10.244.{address[-2:]}.0/24",
            "program": "kubelet /opt/kubeforge/venv/bin/kubelet",
            "flags": "cluster-domain=cluster.local",
        }
        if name == "cp1":
            facts["flags"] += f" cluster-cidr={SETTINGS['pod_cidr']} etcd-servers=x"
            facts |= {"settings": "etcd /var/lib/etcd", "port": "*:6443 kube-apiserver.service python3"}
        return "".join(f"{key}={value}\n" for key, value in facts.items())

    def _serve(self, session):
        (name,) = (name for name in ADDRESSES if ADDRESSES[name] == session.address)
        lies = self.lies if name == LIAR else None
        if session.runs_programs:
            for program, params, _ in session.requests():
                if program != "function_checks":  # These only read, after any machine has changed.
                    self.sent[name].add(_describe_call(program, params))
                reply = {"changed": False, "ansible_facts": {"kubeforge_machine": MACHINE}, "slowdown": 1}
                session.reply(lies.reply(program, params, reply) if lies else reply)
        elif "echo ~" in session.command or "ansible-tmp" in session.command:
            self.sent[name].add(session.stdin.read().decode("latin-1") if "dd of=" in session.command else "")
            session.write("/root/ansible-tmp-1\n")
        else:
            self.sent[name].add(session.command + session.stdin.read().decode())
            text = self.facts(name) if "os_version=" in session.command else ""
            if units := re.search(r"systemctl is-active ([\w -]+)", session.command):
                text = "active\n" * len(units[1].split()) + self.machine_file(name) + "\n"
            session.write(lies.text(text) if lies else text)

    def keys_of_others(self):
        """Returns a part of each private key and token that the liar must never get."""
        own, found = self.state.machines_dir / LIAR, set()
        for path in self.state.root.rglob("*"):
            if path.suffix in (".key", ".conf") and not path.is_relative_to(own):
                text = path.read_text()
                encoded = re.findall(r"client-key-data: *(\S+)", text)
                pems = [text, *(base64.b64decode(data).decode() for data in encoded)]
                found |= {*encoded, *(pem.splitlines()[2] for pem in pems if "PRIVATE KEY" in pem)}
        return found

    def state_of_others(self):
        """Returns the state directory's content, without the logs and what describes only the liar."""
        files = {}
        for path in self.state.root.rglob("*"):
            name = str(path.relative_to(self.state.root))
            if path.is_file() and not re.search(rf"^logs/|^lock$|\b{LIAR}\b", name):
                files[name] = path.read_bytes()
        files["ansible/facts.json"] = {
            name: facts | {"time": 0, "clock_offset": 0}
            for name, facts in json.loads(files.get("ansible/facts.json", "{}")).items()
            if name != LIAR
        }
        files["pki/revocations.json"] = json.loads(files.get("pki/revocations.json", "{}")).keys()
        files["ansible/inventory.yml"] = yaml.safe_load(files.get("ansible/inventory.yml", ""))
        return files

    @contextlib.contextmanager
    def restored_afterwards(self):
        saved = self.directory / "saved"
        shutil.copytree(self.state.root, saved, symlinks=True)
        try:
            yield
        finally:
            self.lies = None
            shutil.rmtree(self.state.root)
            saved.rename(self.state.root)


def _describe_call(program, params):
    """A change that one machine holds back only postpones the last steps on the others."""
    params = {name: value for name, value in params.items() if name not in ("rollout", "held")}
    files = [base64.b64decode(file.get("content", "")).decode() for file in params.get("files") or ()]
    return "\n".join([program, json.dumps(params, sort_keys=True), *files])
