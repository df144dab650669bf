"""The `Date` header of responses."""

import email.utils

import pytest

from control_plane.lib.http.core import messages


@pytest.mark.parametrize("now", [784_111_777, 1_798_761_599, 1_835_395_200])
def test_date_header_has_the_format_of_rfc_9110(now, monkeypatch):
    monkeypatch.setattr(messages.time, "time", lambda: now)
    assert messages.http_date() == f"Date: {email.utils.formatdate(now, usegmt=True)}\r\n"
