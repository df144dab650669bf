"""`plan` and `up` refuse a protection that would break something, and print the lines to add."""

import textwrap

import yaml

from tests.interruptions import operations
from tests.interruptions.sites import run_with_output

UNCHANGED = operations.OPERATIONS["settings"]._replace(settings={})


def test_external_ip_is_refused_before_any_write_until_the_printed_lines_are_added(harness):
    with harness.site(UNCHANGED) as site:
        site.operation = UNCHANGED._replace(settings={"deny_external_ips": True})
        for command in ("plan", "up --yes --allow-downtime"):
            code, output = run_with_output(site, command)
            assert code == 3 and "Service shop/web" in output, output
        assert not site.run("up").writes
        lines = output[output.rindex("\n", 0, output.rindex("kubeforge:")) :]
        added = yaml.safe_load(textwrap.dedent(lines))["kubeforge"]
        assert added == {"allowed_external_ips": {"shop": ["198.51.100.7"]}}
        site.operation = UNCHANGED._replace(settings={"deny_external_ips": True, **added})
        assert site.run("up").code == 0, site.output()
