"""Records which cluster owns the machine, and saves its current release before an upgrade."""

from __future__ import annotations

from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import releases


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Write the identity. The release in it changes only once all services run the new one."""
    desired_identity = dict(params["identity"])
    stored_identity, current_release, new_release = (
        releases.read_identity(),
        releases.current_release(),
        desired_identity.get("release", ""),
    )
    desired_identity["release"] = current_release
    lines = [] if stored_identity == desired_identity else [f"{releases.IDENTITY}: the machine's identity\n"]
    if current_release and current_release != new_release:
        lines.append(f"release {current_release}: kept for a rollback\n")
    if not check:
        if current_release and current_release != new_release:
            releases.save_release(current_release)
        else:
            # Left over from an abandoned upgrade.
            releases.delete_saved_releases(
                *(name for name in releases.saved_release_names() if name == new_release)
            )
        releases.write_identity(desired_identity)
    return {"changed": bool(lines), "diff": {"prepared": "".join(lines)} if lines else {}}
