"""Error messages can contain a user's text, so nothing may be decided by searching them."""

from control_plane.api import errors
from control_plane.apiserver.endpoints import write
from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object


def test_denial_quoting_etcd_size_error_is_not_treated_as_too_large() -> None:
    denial = errors.forbidden("configmaps", "a", "label request is too large is not allowed")
    assert not write.is_too_large_error(denial)


def test_invalid_cron_job_schedule_containing_error_text_is_rejected() -> None:
    old, new = valid_object("cronjobs.batch"), valid_object("cronjobs.batch")
    old["spec"]["schedule"], new["spec"]["schedule"] = "TZ=UTC 0 * * * *", "cannot use TZ or CRON_TZ"
    assert [error.field for error in strategy_of("cronjobs.batch").validate_update(new, old)] == [
        "spec.schedule"
    ]
