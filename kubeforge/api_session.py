"""The installer's only way to call the Kubernetes API.

    nodes = api_session.run(state, lambda api: api.list(NODES)).items

    async def replace_pods(api: rest.Client) -> None: ...
    api_session.run(state, replace_pods, doing="replacing pods", patience=api_session.Patience.LONG)

`run` raises `ApiError` for every failure of the API. Inside the work, requests raise `rest.Unavailable` and
`StatusError` as usual, but only after their retries.

A request is repeated only if that cannot do anything twice: see `is_safe_to_repeat`. Any other write is
repeated only if it certainly had no effect. Otherwise its outcome is unknown, and the error says so.
Every attempt goes through `Client.send`, where tests can intercept it.
"""

import asyncio
import contextlib
import enum
import re
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from http import HTTPStatus
from typing import Any

import msgspec

from control_plane.api import errors as api_errors
from control_plane.client import config, rest
from kubeforge import errors, waiting
from kubeforge.state import local as states

FIELD_MANAGER = "kubeforge"
FAILURES = (rest.Unavailable, api_errors.StatusError)
"""What a request can raise."""

_HINT = "see: kubeforge status, and kubeforge logs -u kube-apiserver"
_FIRST_PAUSE_SECONDS = 0.1
_OVERLOAD_REASONS = ("ServerTimeout", "Timeout", "TooManyRequests", "ServiceUnavailable")
_OVERLOAD_CODES = (429, 502, 503, 504)
_HEALTH_CHECK = re.compile(r"^/(readyz|livez|healthz)|^/api/v1/(nodes|namespaces/[^/]+/\w+)/[^/]+/proxy\b")
_AGGREGATED_API = re.compile(r"^/apis/([^/]+/[^/]+$|[^/]*metrics\.k8s\.io/)")
_STORES_NOTHING = re.compile(r"^/apis/auth\w+\.k8s\.io/|/serviceaccounts/[^/]+/token$")
_EVICTION = re.compile(r"/pods/[^/]+/eviction$")
_POD_REFUSAL = re.compile(r"more than one PodDisruptionBudget|it is being terminated|denied (the )?request")
_DELETED = b'{"apiVersion": "v1", "kind": "Status", "status": "Success"}'


class Patience(enum.Enum):
    """For how long a request is repeated."""

    BRIEF = enum.auto()
    """For callers that poll or report an outage."""
    NORMAL = enum.auto()
    """Outlasts a restart of the API server, but fails quickly if it was down from the start."""
    LONG = enum.auto()
    """For the time after a change, which can restart the API servers or move their address."""


RETRY_SECONDS = {Patience.BRIEF: 0.25, Patience.NORMAL: 30.0, Patience.LONG: 120.0}


class ApiError(errors.VerifyError):
    """The API is unavailable or rejected a request. `status` is its response, if there was one."""

    def __init__(self, message: str, reason: str, status: api_errors.StatusError | None, hint: str) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason
        self.status = status

    @property
    def summary(self) -> str:
        """The failure in few words, for a report about something else."""
        return self.status.message if self.status else f"the API is unavailable: {self.reason}"


class Client(rest.Client):
    """A client that repeats failed requests where that is safe."""

    def __init__(self, settings: config.ClientConfig, patience: Patience = Patience.NORMAL) -> None:
        super().__init__(settings, user_agent=FIELD_MANAGER)
        self.patience = patience
        self.outage_seconds = 0.0
        """The time that outages have cost the requests which outlasted them."""
        self.uncertain_write: tuple[Exception, str] | None = None
        """The error and request of the last write that may or may not have been applied."""
        self.final_error: Exception | None = None
        """The error of the last request that used up the patience."""
        self._has_responded = False

    async def send(self, method: str, path: str, **options: Any) -> bytes:
        """Send a request once."""
        return await super().raw(method, path, **options)

    async def raw(self, method: str, path: str, **options: Any) -> bytes:
        retries, may_be_applied = waiting.ProgressTimeout(0, _FIRST_PAUSE_SECONDS), False
        outage_seconds = 0.0
        while True:
            started_at = waiting.now()
            try:
                response = await self.send(method, path, **options)
            except FAILURES as error:
                self._has_responded |= isinstance(error, api_errors.StatusError)
                if not is_temporary(error):
                    self.outage_seconds += outage_seconds
                    if may_be_applied and method == "DELETE" and _says_object_is_gone(error):
                        return _DELETED
                    raise
                if not _had_no_effect(error):
                    if not is_safe_to_repeat(method, path, options):
                        self.uncertain_write = (error, f"{method} {path}")
                        raise
                    may_be_applied = True
                retries.timeout_seconds = self._retry_seconds(path, error)
                if not retries.timeout_seconds:
                    raise
                self.final_error = error if retries.timeout_seconds == RETRY_SECONDS[self.patience] else None
                await retries.sleep(failure_reason(error), error=error)
                outage_seconds += waiting.now() - started_at
            else:
                self.outage_seconds += outage_seconds
                self._has_responded = True
                return response

    def _retry_seconds(self, path: str, error: Exception) -> float:
        brief, full = RETRY_SECONDS[Patience.BRIEF], RETRY_SECONDS[self.patience]
        if not isinstance(error, api_errors.StatusError):
            is_hopeless = not self._has_responded or isinstance(error.__cause__, ssl.SSLCertVerificationError)
            return brief if is_hopeless and self.patience is not Patience.LONG else full
        if _HEALTH_CHECK.search(path) or (_EVICTION.search(path) and is_refused_eviction(error)):
            return 0  # The response is what the caller asked for: a failed check, or a PDB's refusal.
        if _AGGREGATED_API.search(path):
            return brief  # An add-on's server can be down for days.
        # Other server errors, such as that of a broken webhook, seldom pass by themselves.
        return full if is_overload(error) or self.patience is Patience.LONG else brief


def connect(
    target: states.ClusterState | config.ClientConfig, patience: Patience = Patience.NORMAL
) -> Client:
    """Return a client for `async with`, whose errors the caller handles.

    A cluster's state gives a client of group system:masters.

    Raises: errors.StateError.
    """
    if isinstance(target, config.ClientConfig):
        return Client(target, patience)
    try:
        return Client(config.load_kubeconfig(str(target.super_admin_kubeconfig)), patience)
    except config.ConfigError as error:
        raise errors.StateError(str(error), hint="run: kubeforge up") from error


@contextlib.asynccontextmanager
async def session(
    target: states.ClusterState | config.ClientConfig,
    *,
    doing: str = "",
    hint: str = _HINT,
    patience: Patience = Patience.NORMAL,
) -> AsyncIterator[Client]:
    """Like `run`, for code that is already in an event loop."""
    client = connect(target, patience)
    with explaining_errors(client, doing, hint):
        async with client:
            yield client


@contextlib.contextmanager
def explaining_errors(client: Client | None = None, doing: str = "", hint: str = _HINT) -> Iterator[None]:
    """Turn the failures of requests into `ApiError`."""
    try:
        yield
    except (*FAILURES, TimeoutError) as error:
        raise _explain(client, error, doing, hint) from error


def run[Result](
    target: states.ClusterState | config.ClientConfig,
    work: Callable[[rest.Client], Awaitable[Result]],
    *,
    doing: str = "",
    hint: str = _HINT,
    patience: Patience = Patience.NORMAL,
    timeout: float | None = None,
    repeatable: bool = False,
) -> Result:
    """Run `work` with a client, for at most `timeout` seconds. `doing` starts the message of an error.

    Work is `repeatable` if it reads what is left to do before it writes. It then starts again after any
    temporary failure, such as a write whose outcome is unknown.

    Raises: ApiError, errors.StateError.
    """

    async def run_in_session() -> Result:
        async with (
            session(target, doing=doing, hint=hint, patience=patience) as api,
            asyncio.timeout(timeout),
        ):
            restarts: waiting.ProgressTimeout | None = None
            while True:
                try:
                    return await work(api)
                except FAILURES as error:
                    if not repeatable or not is_temporary(error) or error is api.final_error:
                        raise
                    restarts = restarts or waiting.ProgressTimeout(RETRY_SECONDS[patience])
                    await restarts.sleep(f"waiting for the API: {failure_reason(error)}", error=error)

    return run_coroutine(run_in_session())


def run_coroutine[Result](work: Coroutine[Any, Any, Result]) -> Result:
    """Run work that opens its own `session`, or calls Helm."""
    return asyncio.run(work)


def wait_for(
    api: rest.Client,
    seconds: float,
    shortest_pause: float = 0.25,
    *,
    report: Callable[[str], None] | None = None,
    hint: str = "",
) -> waiting.ProgressTimeout:
    """Return a wait that stands still during an outage, in which no component can make progress.

    A request that fails in the end counts in full, or a lasting error would stretch the wait to hours.
    """

    def clock() -> float:
        return waiting.now() - (api.outage_seconds if isinstance(api, Client) else 0.0)

    return waiting.ProgressTimeout(seconds, shortest_pause, clock, report=report, hint=hint)


async def wait_for_api_ready(api: rest.Client, seconds: float) -> None:
    """Wait until the API says that it is ready.

    Raises: TimeoutError, which `run` explains.
    """
    wait = waiting.ProgressTimeout(seconds)
    while True:
        try:
            await api.raw("GET", "/readyz")
            return
        except FAILURES as error:
            # The response lists the checks that fail, so each one that passes is progress.
            failed_checks = error.message if isinstance(error, api_errors.StatusError) else ""
            reason = failure_reason(error)
            await wait.sleep(
                f"waiting for the API: {reason}", state=failed_checks, error=TimeoutError(reason)
            )


def is_temporary(error: BaseException | None) -> bool:
    """Return whether a request failed because of the server or the connection, and not its content."""
    if isinstance(error, api_errors.StatusError):
        return error.code == HTTPStatus.TOO_MANY_REQUESTS or error.code >= HTTPStatus.INTERNAL_SERVER_ERROR
    return isinstance(error, rest.Unavailable)


def is_overload(error: api_errors.StatusError) -> bool:
    """Return whether the API server was too busy, or was starting or stopping."""
    return error.code in _OVERLOAD_CODES or error.reason in _OVERLOAD_REASONS


def is_refused_eviction(error: api_errors.StatusError) -> bool:
    """Return whether an eviction failed because of its pod, such as for a PDB or an admission policy."""
    return error.code == HTTPStatus.TOO_MANY_REQUESTS or bool(_POD_REFUSAL.search(error.message))


def is_safe_to_repeat(method: str, path: str, options: dict[str, Any]) -> bool:
    """Return whether sending a request twice has the same effect and result as sending it once.

    A write with a resourceVersion is not: the second one would report a conflict with the first.
    """
    if method == "GET" or "dryRun" in (options.get("params") or {}) or _STORES_NOTHING.search(path):
        return True
    try:
        body = msgspec.json.decode(options.get("body") or b"{}", type=dict[str, Any])
    except msgspec.DecodeError:
        return False  # This includes JSON patches, which are lists and can append.
    if method == "PATCH":
        return "resourceVersion" not in (body.get("metadata") or {})
    if method == "DELETE" or _EVICTION.search(path):
        return set(body.get("deleteOptions", body).get("preconditions") or ()) == {"uid"}
    return False


def failure_reason(error: Exception) -> str:
    """Return a short reason why an API request failed."""
    if failed_checks := re.findall(r"\[-\](\S+) failed", str(error)):
        quota_hint = (
            "; etcd is over its quota, see: kubeforge status" if "room-in-datastore" in failed_checks else ""
        )
        return f"these health checks fail: {', '.join(failed_checks)}{quota_hint}"
    cause = error.__cause__
    if isinstance(cause, TimeoutError) or (isinstance(error, TimeoutError) and not error.args):
        return "timed out"
    root_cause = getattr(cause, "os_error", None) or cause
    # A connection that is reset during the TLS handshake gives an error without any text.
    return str(getattr(root_cause, "strerror", None) or root_cause or error) or "the connection was closed"


def _had_no_effect(error: Exception) -> bool:
    if isinstance(error, api_errors.StatusError):
        return error.code == HTTPStatus.TOO_MANY_REQUESTS
    unsent = (ConnectionRefusedError, socket.gaierror, ssl.SSLCertVerificationError)
    return isinstance(error.__cause__, unsent)


def _says_object_is_gone(error: Exception) -> bool:
    """A deletion with a UID precondition conflicts if another object has the name by now."""
    return isinstance(error, api_errors.StatusError) and error.reason in ("NotFound", "Conflict")


def _uncertain_request(api: Client, error: Exception) -> str:
    return api.uncertain_write[1] if api.uncertain_write and api.uncertain_write[0] is error else ""


def _explain(api: Client | None, error: Exception, doing: str, hint: str) -> ApiError:
    status = error if isinstance(error, api_errors.StatusError) else None
    reason = failure_reason(error)
    subject = f"the API at {api.config.server}" if api else "the API"
    if status:
        message = f"the API rejected a request: {status.message}"
    elif isinstance(error, TimeoutError) and error.args:
        message = f"{subject} did not become ready: {reason}"
    else:
        message = f"{subject} is unavailable: {reason}"
    if api and (request := _uncertain_request(api, error)):
        message += f"; it is unknown whether {request} was applied"
    return ApiError(f"{doing}: {message}" if doing else message, reason, status, hint)
