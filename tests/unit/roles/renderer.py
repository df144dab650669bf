"""Takes an inventory through validation, the PKI stage and the generated variables to a machine's calls."""

import datetime
import json
import os
import subprocess
import sys
from pathlib import Path
from unittest import mock

import yaml

from kubeforge.converge import backups
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import load
from kubeforge.pki import issuing as pki
from kubeforge.software import packages
from kubeforge.software import selection as software
from kubeforge.software.bundle import bundles
from kubeforge.state import encryption, identity, volume_keys
from kubeforge.state import local as states
from tests.unit.roles import clusters
from tests.unit.roles.machine import Machine

ROOT = Path(__file__).resolve().parents[3]


class Renderer:
    """Renders each machine of `clusters.CLUSTERS` when it is first needed."""

    def __init__(self, directory):
        self._directory, self._clusters, self._machines = directory, {}, {}
        (directory / "ansible.cfg").touch()
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ANSIBLE_")}
        environment |= {
            "ANSIBLE_CONFIG": str(directory / "ansible.cfg"),
            "ANSIBLE_HOME": str(directory / "ansible"),
            "ANSIBLE_ROLES_PATH": str(ROOT / "roles"),
            "ANSIBLE_INVENTORY_ENABLED": "yaml",
        }
        worker = Path(__file__).with_name("ansible_worker.py")
        self._worker = subprocess.Popen(
            [sys.executable, "-P", worker, ROOT / "playbooks", directory / "templates"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=environment,
            text=True,
        )

    def close(self):
        self._worker.communicate()

    def __getitem__(self, name):
        """Return the machine with a name like `default/cp1`."""
        if name not in self._machines:
            self._machines[name] = None  # Hundreds of tests would otherwise repeat a failure.
            self._machines[name] = self._render(name)
        assert self._machines[name], f"{name} could not be rendered; see the first failure"
        return self._machines[name]

    def _render(self, name):
        cluster_name, host = name.split("/")
        cluster = clusters.CLUSTERS[cluster_name]
        if cluster_name not in self._clusters:
            self._clusters[cluster_name] = _prepare(cluster, self._directory / cluster_name)
        inventory, state, generated = self._clusters[cluster_name]
        request = {
            "inventory": str(state.ansible_dir / "inventory.yml"),
            "host": host,
            "facts": clusters.DEBIAN_12 | cluster.facts,
            "versions": {"containerd": cluster.containerd},
            "is_fresh": cluster.is_fresh,
            "joins_etcd": cluster.joins_etcd,
            "extra_variables": cluster.extra_variables,
        }
        print(json.dumps(request), file=self._worker.stdin, flush=True)
        reply = json.loads(self._worker.stdout.readline() or '{"error": "Ansible exited; see its output"}')
        assert "error" not in reply, f"{name}: {reply['error']}"
        variables = generated["all"]["vars"] | generated["all"]["hosts"][host]
        return Machine(name, inventory, state.machines_dir / host, variables, reply["calls"])


def _prepare(cluster, directory):
    """Do what `up` does before the playbook, except for downloads."""
    directory.mkdir(exist_ok=True)
    now, path = datetime.datetime.now(datetime.UTC), directory / "inventory.yml"
    path.write_text(yaml.safe_dump(cluster.inventory, sort_keys=False).replace("'{{", "!unsafe '{{"))
    state = states.ClusterState.for_inventory(path, cluster.inventory["all"]["vars"]["kubeforge"]["name"])
    assert state.root.is_relative_to(directory)
    identity.ensure_cluster_identity(state, "example", now, cluster.identity)
    # Some inventories need Ansible's reader, whose import writes to the home directory.
    with mock.patch.dict(os.environ, ANSIBLE_LOCAL_TEMP=str(directory / "tmp")):
        cluster.prepare_state(state)
        inventory = load.load(path).derive(migration=cluster.migration)
    pki.run(inventory, state, now, joining=None if cluster.is_fresh else frozenset())
    with mock.patch.dict(os.environ, {encryption.PASSPHRASE_VARIABLE: cluster.passphrase}):
        backups.encrypt_keys(inventory.settings, state)
        if inventory.settings.backup.volumes:
            volume_keys.ensure(state)
    if inventory.settings.scheduler.plugins:
        states.write_atomic(state.scheduler_plugins_archive, "the plugins")
    installed = {
        machine: {
            name: packages.installed_package(name, version, f"/opt/kubeforge/software/{name}-{version}")
            for name, version in versions.items()
        }
        for machine, versions in software.package_versions(inventory).items()
        if versions
    }
    if cluster.own_containerd:
        installed["cp1"]["containerd"] = packages.installed_package("containerd", cluster.own_containerd, "")
        del installed["cp1"]["runc"]
    software.write(state, installed)
    bundle = bundles.Bundle(
        architecture="x86_64",
        folder=directory,
        checksum="checksum",
        runtime="runtime",
        images=(("localhost/kubeforge/pause:1", "pause.tar"),),
    )
    bundle_of = {machine.name: bundle for machine in inventory.cluster}
    return inventory, state, converge.write_ansible_inventory(inventory, state, bundle_of)
