"""SSH keys of local machines."""

from pathlib import Path

from kubeforge.providers.local import keys


def test_ssh_key_is_generated_once_with_mode_0600(tmp_path: Path) -> None:
    path = tmp_path / "keys" / "id_ed25519"
    first, second = keys.load_or_generate(path), keys.load_or_generate(path)
    assert first == second
    assert path.stat().st_mode & 0o777 == 0o600
    assert path.with_suffix(".pub").read_text() == f"{first.public}\n"


def test_known_hosts_has_a_line_for_each_address() -> None:
    assert keys.render_known_hosts({"10.0.0.2": "ssh-ed25519 B", "10.0.0.1": "ssh-ed25519 A"}) == (
        "10.0.0.1 ssh-ed25519 A\n10.0.0.2 ssh-ed25519 B\n"
    )
