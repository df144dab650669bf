"""Times that look canonical are still checked."""

import pytest

from control_plane.api import schema, typecheck


@pytest.mark.parametrize(("kind", "suffix"), [(schema.Time, "Z"), (schema.MicroTime, ".000001Z")])
@pytest.mark.parametrize(
    ("text", "unit"),
    [("2026-02-29T00:00:00", "day"), ("2026-01-01T24:00:00", "hour"), ("2026-01-01T00:00:60", "second")],
)
def test_time_in_canonical_form_is_rejected_when_out_of_range(kind, suffix, text, unit):
    with pytest.raises(ValueError, match=f"{unit} out of range"):
        typecheck.normalize_marker_value(kind, text + suffix)
