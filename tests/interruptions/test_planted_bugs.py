"""Chains find bugs that no uninterrupted run shows. The forked commands inherit a planted bug."""

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import rollout, undo, unit

from kubeforge.commands import roles
from kubeforge.inventory import members
from kubeforge.membership import credentials
from kubeforge.pki import rotation
from kubeforge.remote_state import revisions
from kubeforge.rollout import upgrade
from kubeforge.state import journal
from kubeforge.workloads import drain


def forget_the_member_first(patch):
    revoke = credentials.revoke

    def revoke_and_forget(inventory, state, names, **options):
        warnings = revoke(inventory, state, names, **options)
        drain.delete_nodes(state, names)
        members.remove_members(state, names)
        return warnings

    patch.setattr(credentials, "revoke", revoke_and_forget)


def forget_an_interrupted_upload(patch):
    patch.setattr(revisions, "read_last_sync", lambda state, cluster: revisions.read(state))


def keep_an_unchecked_wave(patch):
    run = rollout.run

    def run_without_earlier_log(params, check):
        if params["operation"] == "begin" and not check:
            undo.discard_undo_log()
        return run(params, check)

    patch.setattr(rollout, "run", run_without_earlier_log)


def restart_only_what_this_run_has_changed(patch):
    patch.setattr(unit, "latest_mtime", lambda patterns: 0.0)
    patch.setattr(upgrade, "_revert_unchecked", lambda *_: None)  # Its restarts would hide that.


def resume_a_rotation_at_its_last_step(patch):
    def has_two_keys(marker):
        return marker._marker_path.with_name("sa-next.key").exists()

    patch.setattr(rotation.CleanupMarker, "is_in_progress", has_two_keys)


def use_keys_before_sharing_them(patch):
    patch.setattr(roles, "publish_state", lambda context: None)
    patch.setattr(journal, "share", lambda state: [])


@pytest.mark.parametrize(
    ("plant", "operation", "mode", "admin_host"),
    [
        (forget_the_member_first, "remove", "fail", "same"),
        pytest.param(forget_an_interrupted_upload, "remove", "after", "same", marks=pytest.mark.tier3),
        pytest.param(keep_an_unchecked_wave, "bad-setting", "after", "new", marks=pytest.mark.tier3),
        pytest.param(
            restart_only_what_this_run_has_changed, "upgrade", "after", "same", marks=pytest.mark.tier3
        ),
        pytest.param(
            resume_a_rotation_at_its_last_step,
            "rotate-service-accounts",
            "after",
            "same",
            marks=pytest.mark.tier3,
        ),
        pytest.param(
            use_keys_before_sharing_them, "rotate-encryption", "after", "new", marks=pytest.mark.tier3
        ),
    ],
)
def test_chain_finds_a_planted_bug(harness, monkeypatch, plant, operation, mode, admin_host):
    chain = harness.chain(operation, mode, admin_host)
    if plant is use_keys_before_sharing_them:
        # A rerun is followed by what it publishes, so without that only the first run reaches its points.
        chain = chain.at([point for point in chain.points if "/secrets/" in point])
    plant(monkeypatch)
    assert harness.check(chain.at([])).problems == [], "this bug does not need an interruption"
    result = harness.check(chain)
    assert result.problems
    print(f"after {len(result.reached)} interruptions: {result.problems[0]}")
