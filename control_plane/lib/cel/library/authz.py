"""The authorizer library: `authorizer.group("apps").resource("deployments").check("create")`.

Evaluation is synchronous, but authorization may need I/O. An uncached check therefore aborts the expression,
which is run again once the decision is known. Reruns are few, because each check costs a third of the
per-call limit.

Source: k8s.io/apiserver/pkg/cel/library/authz.go.
"""

from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from control_plane.api import validation_names
from control_plane.lib.cel import functions, values
from control_plane.lib.cel.errors import EvaluationError
from control_plane.lib.cel.types import BOOL, STRING, Type

_PREFIX: Final = "kubernetes.authorization."
AUTHORIZER: Final = Type("struct", _PREFIX + "Authorizer")
PATH_CHECK: Final = Type("struct", _PREFIX + "PathCheck")
GROUP_CHECK: Final = Type("struct", _PREFIX + "GroupCheck")
RESOURCE_CHECK: Final = Type("struct", _PREFIX + "ResourceCheck")
DECISION: Final = Type("struct", _PREFIX + "Decision")


class Check(msgspec.Struct, frozen=True):
    """An authorization check, for the request's user or for ``service_account`` (namespace, name)."""

    verb: str
    path: str = ""
    group: str = ""
    resource: str = ""
    subresource: str = ""
    namespace: str = ""
    name: str = ""
    field_selector: str = ""
    label_selector: str = ""
    service_account: tuple[str, str] | None = None


class CheckResult(msgspec.Struct, frozen=True):
    """The result of a check. ``error`` is set if the authorizer failed."""

    allowed: bool
    reason: str = ""
    error: str = ""


class CheckPending(Exception):
    """Aborts evaluation because a check has no result yet. && and || do not absorb it."""

    def __init__(self, check: Check) -> None:
        super().__init__(check)
        self.check = check


class CheckCache:
    """Caches the check results of one request."""

    def __init__(self) -> None:
        self.results: dict[Check, CheckResult] = {}

    def get_result(self, check: Check) -> CheckResult:
        result = self.results.get(check)
        if result is None:
            raise CheckPending(check)
        return result


async def run_with_authz_checks[T](
    run: Callable[[], T], cache: CheckCache, authorize: Callable[[Check], Awaitable[CheckResult]]
) -> T:
    """Repeats `run`, authorizing each pending check, until it completes."""
    while True:
        try:
            return run()
        except CheckPending as pending_error:
            cache.results[pending_error.check] = await authorize(pending_error.check)


class Authorizer(values.Opaque):
    """The variable `authorizer`. `ask` returns a cached result or raises."""

    __slots__ = ("get_result", "service_account")
    cel_type = AUTHORIZER

    def __init__(
        self, ask: Callable[[Check], CheckResult], service_account: tuple[str, str] | None = None
    ) -> None:
        self.get_result = ask
        self.service_account = service_account

    def request_resource(self, check: Check) -> ResourceCheck:
        """The variable `authorizer.requestResource`."""
        return ResourceCheck(self, check)


class PathCheck(values.Opaque):
    """A check of a non-resource path, as returned by `authorizer.path()`."""

    __slots__ = ("authorizer", "path")
    cel_type = PATH_CHECK

    def __init__(self, authorizer: Authorizer, path: str) -> None:
        self.authorizer = authorizer
        self.path = path


class GroupCheck(values.Opaque):
    """A partial check of an API group, as returned by `authorizer.group()`."""

    __slots__ = ("authorizer", "group")
    cel_type = GROUP_CHECK

    def __init__(self, authorizer: Authorizer, group: str) -> None:
        self.authorizer = authorizer
        self.group = group


class ResourceCheck(values.Opaque):
    """A resource check, which can be narrowed further before `check()` runs it."""

    __slots__ = ("authorizer", "check")
    cel_type = RESOURCE_CHECK

    def __init__(self, authorizer: Authorizer, check: Check) -> None:
        self.authorizer = authorizer
        self.check = check


class Decision(values.Opaque):
    """The CEL value that `check()` returns."""

    __slots__ = ("check_result",)
    cel_type = DECISION

    def __init__(self, answer: CheckResult) -> None:
        self.check_result = answer


def _new_path_check(authorizer: Authorizer, path: str) -> PathCheck:
    if not path.strip():
        raise EvaluationError("path must not be empty")
    return PathCheck(authorizer, path)


def _for_service_account(authorizer: Authorizer, namespace: str, name: str) -> Authorizer:
    if validation_names.is_dns1123_subdomain(name):
        raise EvaluationError("Invalid service account name")
    if validation_names.is_dns1123_label(namespace):
        raise EvaluationError("Invalid service account namespace")
    return Authorizer(authorizer.get_result, (namespace, name))


def _new_resource_check(group: GroupCheck, resource: str) -> ResourceCheck:
    if not resource.strip():
        raise EvaluationError("resource must not be empty")
    check = Check("", group=group.group, resource=resource, service_account=group.authorizer.service_account)
    return ResourceCheck(group.authorizer, check)


def _resource_check_setter(field: str) -> functions.Implementation:
    def with_field(resource: ResourceCheck, value: str) -> ResourceCheck:
        return ResourceCheck(resource.authorizer, msgspec.structs.replace(resource.check, **{field: value}))

    return with_field


def _check_path(path: PathCheck, verb: str) -> Decision:
    check = Check(verb, path=path.path, service_account=path.authorizer.service_account)
    return Decision(path.authorizer.get_result(check))


def _check_resource(resource: ResourceCheck, verb: str) -> Decision:
    return Decision(resource.authorizer.get_result(msgspec.structs.replace(resource.check, verb=verb)))


def register(registry: functions.Registry) -> None:
    python: tuple[type[values.Opaque], ...] = (Authorizer, PathCheck, GroupCheck, ResourceCheck, Decision)
    for python_type in python:
        functions.PYTHON_TYPES[python_type.cel_type.name] = python_type
        registry.types_by_name[python_type.cel_type.name] = python_type.cel_type
    add_member = registry.add_member_function
    add_member("path", "authorizer_path", (AUTHORIZER, STRING), PATH_CHECK, _new_path_check)
    add_member("group", "authorizer_group", (AUTHORIZER, STRING), GROUP_CHECK, GroupCheck)
    add_member(
        "serviceAccount",
        "authorizer_serviceaccount",
        (AUTHORIZER, STRING, STRING),
        AUTHORIZER,
        _for_service_account,
    )
    add_member("resource", "groupcheck_resource", (GROUP_CHECK, STRING), RESOURCE_CHECK, _new_resource_check)
    for name, id_, field in (
        ("subresource", "resourcecheck_subresource", "subresource"),
        ("namespace", "resourcecheck_namespace", "namespace"),
        ("name", "resourcecheck_name", "name"),
        ("fieldSelector", "authorizer_fieldselector", "field_selector"),
        ("labelSelector", "authorizer_labelselector", "label_selector"),
    ):
        add_member(name, id_, (RESOURCE_CHECK, STRING), RESOURCE_CHECK, _resource_check_setter(field))
    add_member("check", "pathcheck_check", (PATH_CHECK, STRING), DECISION, _check_path)
    add_member("check", "resourcecheck_check", (RESOURCE_CHECK, STRING), DECISION, _check_resource)
    add_member(
        "errored", "decision_errored", (DECISION,), BOOL, lambda decision: bool(decision.check_result.error)
    )
    add_member("error", "decision_error", (DECISION,), STRING, lambda decision: decision.check_result.error)
    add_member(
        "allowed", "decision_allowed", (DECISION,), BOOL, lambda decision: decision.check_result.allowed
    )
    add_member(
        "reason", "decision_reason", (DECISION,), STRING, lambda decision: decision.check_result.reason
    )
