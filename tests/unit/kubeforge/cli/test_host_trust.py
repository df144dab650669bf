"""`trusted_cas` as people save it, and what the admin host's programs make of it."""

import os
from pathlib import Path

import pytest

from kubeforge.cli import host_trust
from kubeforge.config import schema, trusted_cas
from kubeforge.software.bundle import pip_settings
from tests.support import certs

KEY = certs.new_key()
FIRST, SECOND = (certs.pem(certs.certificate(name, KEY, ca=True)).decode() for name in ("first", "second"))


@pytest.mark.parametrize(
    "text",
    [
        f"\ufeff{FIRST}{SECOND}".replace("\n", "\r\n"),
        f"# Root of Müller AG\n{FIRST}\nsubject=CN=second\n{SECOND.rstrip()}",
        FIRST.rstrip() + SECOND,
        (FIRST + SECOND).replace("\n", " "),
    ],
    ids=["windows", "comments", "no-final-line-break", "folded-by-yaml"],
)
def test_saved_files_give_the_same_certificates(text) -> None:
    assert trusted_cas.to_pem(text) == FIRST + SECOND


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("company-ca.crt", "lookup"),
        (FIRST + certs.pem(KEY).decode(), "private key"),
        (FIRST + SECOND[:200], "incomplete"),
        (FIRST[100:] + SECOND, "incomplete"),
        (FIRST + SECOND.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "not a certificate"),
    ],
    ids=["path", "key", "without-end", "without-start", "other-kind"],
)
def test_nothing_is_dropped_silently(text, cause) -> None:
    with pytest.raises(ValueError, match=cause):
        trusted_cas.to_pem(text)


def test_cas_are_added_to_the_users_own_until_the_setting_is_gone(tmp_path, monkeypatch) -> None:
    (own := tmp_path / "own.pem").write_text(FIRST)
    before = {"SSL_CERT_FILE": str(own), "XDG_CACHE_HOME": str(tmp_path), "PIP_CONFIG_FILE": os.devnull}
    monkeypatch.setattr(os, "environ", dict(before))
    host_trust.apply(schema.ClusterSettings(trusted_cas=SECOND))
    host_trust.apply(schema.ClusterSettings(trusted_cas=SECOND))
    assert Path(os.environ["SSL_CERT_FILE"]).read_text() == f"{FIRST}\n{SECOND}"
    with_system = Path(os.environ["REQUESTS_CA_BUNDLE"]).read_text()
    assert with_system.endswith(SECOND) and with_system.count("BEGIN CERTIFICATE") > 50
    host_trust.apply(schema.ClusterSettings())
    assert os.environ == before


def test_ca_of_pips_index_stays_trusted(tmp_path, monkeypatch) -> None:
    (tmp_path / "index.pem").write_text(FIRST)
    (tmp_path / "pip.conf").write_text(f"[global]\ncert = {tmp_path}/index.pem\n")
    before = {"PIP_CONFIG_FILE": str(tmp_path / "pip.conf"), "XDG_CACHE_HOME": str(tmp_path)}
    monkeypatch.setattr(os, "environ", before)
    host_trust.apply(schema.ClusterSettings(trusted_cas=SECOND))
    _, environment = pip_settings.for_uv(["uv", "pip", "install"], os.environ)
    host_trust.apply(schema.ClusterSettings())
    for name in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"):
        bundle = Path(environment[name]).read_text()
        assert FIRST in bundle and SECOND in bundle
