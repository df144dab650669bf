"""Certificates that have expired, or were issued under a wrong clock."""

import datetime
import shlex
import time

import pytest
from cryptography import x509

from tests.e2e.years.aged_cluster import control_plane, follow_manual, reboot, wait_until_healthy

#: Reissues all of a machine's leaf certificates as if this had happened the given number of days from now.
REISSUE = """
import datetime, pathlib, sys
from cryptography import x509
from control_plane.lib.tls import certificate_files, certificates
from control_plane.node.certificate_renewal import renew
tree = pathlib.Path("/etc/kubernetes")
start = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=float(sys.argv[1]))
def reissue(old):
    [ca] = (ca for ca in renew._load_local_cas(tree) if certificates.is_issued_by(old, ca.certificate))
    lifetime = datetime.timedelta(seconds=float(sys.argv[2]))
    return certificates.issue_key_pair(certificates.subject_of(old), ca, "ecdsa-p256", lifetime, start)
for stored in certificate_files.find_certificates(tree):
    for path, data in certificate_files.replacement_files(tree, stored, reissue(stored.certificate)).items():
        (tree / path).write_bytes(data)
for path in pathlib.Path("/var/lib/kubelet/pki").glob("*-current.pem"):
    pair = reissue(x509.load_pem_x509_certificate(path.read_bytes()))
    path.write_bytes(pair.certificate + pair.key)
"""


def test_up_repairs_a_cluster_whose_cas_have_expired(aged):
    cluster, checksum = aged
    ca = x509.load_pem_x509_certificate((cluster.state / "pki/ca.crt").read_bytes())
    time.sleep(max(0, (ca.not_valid_after_utc - datetime.datetime.now(datetime.UTC)).total_seconds() + 10))
    status = cluster.kubeforge("status", seconds=180, expect=8).stdout
    assert "A CA has expired" in status and "Sign it again with: kubeforge up" in status
    assert "kubeforge up" in cluster.kubeforge("kubeconfig", "--path", expect=None).stderr
    follow_manual(cluster, "Certificates have expired")
    wait_until_healthy(cluster, checksum)


@pytest.mark.parametrize(("days", "seconds"), [(0, 1), (150, 86400)], ids=["expired", "from-the-future"])
def test_control_plane_machines_recover_unattended_from_invalid_certificates(aged, days, seconds):
    cluster, checksum = aged
    machines = control_plane(cluster)
    for name in machines:
        cluster.on(name, f"/opt/kubeforge/venv/bin/python3 -I -c {shlex.quote(REISSUE)} {days} {seconds}")
    reboot(cluster, *machines)
    wait_until_healthy(cluster, checksum)
