"""In-memory keys are loaded without leaving a file behind."""

import ssl
import tempfile
import types

import pytest

from control_plane.component_base import serving
from control_plane.lib.tls import chain as tls_chain


@pytest.mark.parametrize("has_memory_files", [True, False])
def test_tls_chain_loads_pair_rejects_wrong_key_and_leaves_no_file(tmp_path, monkeypatch, has_memory_files):
    if has_memory_files:
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "nowhere"))
    else:
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
        monkeypatch.setattr(tls_chain, "sys", types.SimpleNamespace(platform="darwin"))
    (certificate, key), (_, wrong_key) = (
        serving.generate_self_signed_certificate("a"),
        serving.generate_self_signed_certificate("b"),
    )
    tls_chain.load(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), certificate + key)
    with pytest.raises(ssl.SSLError, match="KEY_VALUES_MISMATCH"):
        tls_chain.load(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), certificate + wrong_key)
    assert list(tmp_path.iterdir()) == []
