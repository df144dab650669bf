"""With one machine off, a command either does its work, or names the machine before it changes anything."""

import pytest

from tests.interruptions import machines
from tests.interruptions.operations import OPERATIONS, Operation

pytestmark = pytest.mark.tier3

COMMANDS = OPERATIONS | {
    "backup": Operation("backup {directory}/backup.tar"),
    "rollback": Operation("rollback --yes"),
    "up-with-limit": Operation("up --limit cp1,w1", OPERATIONS["settings"].settings),
}
WORK_WITHOUT_IT = {"backup", "last-workers", "remove", "restore", "up-with-limit"}
WORK_WITHOUT_IT |= {
    "restore-namespace",
    "restore-namespace-into",
    "restore-object",
    "volume-forget",
    "volume-restore-into",
    "volume-resume",
    "volume-take-over",
    "volume-undo",
}
_MAY_BE_WRITING = (4, "error: w2 cannot be reached, but its Node is Ready")
#: The exit code and message of the commands that do not fail their preflight checks.
REFUSALS = {
    "remove-move-volumes": _MAY_BE_WRITING,
    "volume-move": (7, "cannot be moved, because w2 cannot be reached"),
    "volume-restore": _MAY_BE_WRITING,
    "volume-restore-node": _MAY_BE_WRITING,
}


@pytest.mark.parametrize("name", COMMANDS)
def test_command_works_or_stops_before_its_first_change(harness, name):
    with harness.site(COMMANDS[name]) as site:
        machines.all_machines(site.directory)["w2"].write("run/unreachable", "yes")
        run = site.run(site.operation.command)
        assert site.cluster.violations() == []
        if name in WORK_WITHOUT_IT:
            assert run.code == 0, site.output()
            assert "No move or restore is unfinished." not in site.output()
        else:
            code, message = REFUSALS.get(name, (4, "error: w2: "))
            assert run.code == code and message in site.output(), site.output()
            assert [write for write in run.writes if "pki/" in write.description or not write.is_local] == []
