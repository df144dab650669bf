"""Ensures that a container's image is present and that its pod is allowed to use it.

Source: kubernetes pkg/kubelet/images/image_manager.go.
"""

import asyncio
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from control_plane.api import meta, v1
from control_plane.lib.backoff import Backoff
from control_plane.lib.clock import Clock
from control_plane.lib.duration import format_duration
from control_plane.lib.go_quote import go_quote
from control_plane.node.kubelet import limits
from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import pull_records, registry_credentials

_REFERENCE: Final = re.compile(
    r"(?:(?:[a-zA-Z0-9](?:[a-zA-Z0-9.-]*[a-zA-Z0-9])?|\[[0-9a-fA-F:]+\])(?::[0-9]+)?/)?"
    r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*(?:/[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*)*"
    r"(?::[\w][\w.-]{0,127})?(?:@[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,})?",
    re.ASCII,
)
_IMAGE_ID: Final = re.compile("[0-9a-f]{64}")
_DIGEST_LENGTHS: Final = {"sha256": 64, "sha384": 96, "sha512": 128}
_MAX_REPOSITORY_LENGTH: Final = 255

_PULL_ERROR_CAUSES: Final = {
    "RegistryUnavailable": "the registry is unavailable",
    "SignatureValidationFailed": "the signature validation failed",
}

type Record = Callable[[str, str, str], None]
"""(event type, reason, message)"""


class ImageError(Exception):
    """An image is unavailable. ``reason``, such as ErrImagePull, appears in the pod's status."""

    def __init__(self, reason: str, message: str, retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.reason = reason
        self.retry_after = retry_after


def with_default_tag(image: str) -> str:
    """Validates an image reference and adds the default tag if needed.

    Raises: ImageError with the reason InvalidImageName.
    """
    if problem := _reference_problem(image):
        quoted = go_quote(image[: limits.IMAGE_REFERENCE_LENGTH])
        raise ImageError(
            "InvalidImageName",
            f"Failed to apply default image tag {quoted}: couldn't parse image name {quoted}: {problem}",
        )
    last_segment = image.rpartition("/")[2]
    return image if ":" in last_segment or "@" in last_segment else f"{image}:latest"


def _reference_problem(image: str) -> str:
    """Returns why an image reference is invalid, or an empty string."""
    if len(image) > limits.IMAGE_REFERENCE_LENGTH or not _REFERENCE.fullmatch(image):
        return f"invalid reference format{_lowercase_name_hint(image[: limits.IMAGE_REFERENCE_LENGTH])}"
    if _IMAGE_ID.fullmatch(image):
        return f"invalid repository name ({image}), cannot specify 64-byte hexadecimal strings"
    if len(registry_credentials.image_repository(image).partition("/")[2]) > _MAX_REPOSITORY_LENGTH:
        return f"repository name must not be more than {_MAX_REPOSITORY_LENGTH} characters"
    algorithm, _, digits = image.partition("@")[2].partition(":")
    if not digits:
        return ""
    if algorithm not in _DIGEST_LENGTHS:
        return "unsupported digest algorithm"
    if len(digits) != _DIGEST_LENGTHS[algorithm]:
        return "invalid checksum digest length"
    return "" if digits == digits.lower() else "invalid checksum digest format"


def _lowercase_name_hint(image: str) -> str:
    first_segment, slash, image_path = image.partition("/")
    has_domain = bool(slash) and (
        first_segment == "localhost"
        or "." in first_segment
        or ":" in first_segment
        or first_segment != first_segment.lower()
    )
    repository = (image_path if has_domain else image if slash else f"library/{image}").partition(":")[0]
    return f": repository name ({repository}) must be lowercase" if repository != repository.lower() else ""


def _pull_failure_reason(image: str, error: Exception) -> tuple[str, str]:
    """Returns the reason and message for the container's status. Runtimes name some causes in a prefix."""
    text = _error_text(error)
    for reason, cause in _PULL_ERROR_CAUSES.items():
        if text.startswith(reason):
            return reason, f"image pull failed for {image} because {cause}{text.removeprefix(reason)}"
    return "ErrImagePull", text


def _error_text(error: Exception) -> str:
    return (
        error.details
        if isinstance(error, client.RuntimeCallError) and error.grpc_code == "UNKNOWN"
        else str(error)
    )


def effective_pull_policy(container: v1.Container) -> str:
    policy = container.get("imagePullPolicy")
    if policy:
        return str(policy)
    return "Always" if with_default_tag(container["image"]).endswith(":latest") else "IfNotPresent"


class ImageManager:
    """Pulls images according to their pull policy, with credentials and backoff."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        clock: Clock,
        keyring: registry_credentials.Keyring,
        records: pull_records.PullRecords,
        *,
        serialize: bool = True,
        max_parallel: int = 0,
        initial_backoff: float = 10.0,
        maximum_backoff: float = 300.0,
        runtime_cancels_pulls: bool = False,
    ) -> None:
        self._runtime_cancels_pulls = runtime_cancels_pulls
        self._runtime = runtime
        self._clock = clock
        self._keyring = keyring
        self._pull_records = records
        self._backoff = Backoff(initial_backoff, maximum_backoff)
        self._pull_semaphore = asyncio.Semaphore(1 if serialize else max_parallel or 1_000_000)
        self._last_pull_errors: dict[str, str] = {}
        self._pull_failure_times: dict[str, float] = {}
        self._cancelled_pulls: dict[str, list[str]] = {}

    async def ensure(
        self,
        pod: v1.Pod,
        container: v1.Container,
        secrets: Iterable[meta.Object],
        sandbox: cri.PodSandboxConfig | None,
        record: Record,
    ) -> cri.Image:
        """The image, pulled if the policy asks for it.

        Raises:
            ImageError: with the reason for the container's status.
        """
        spec_image = container["image"]
        try:
            image = with_default_tag(spec_image)
        except ImageError as error:
            record("Warning", "InspectFailed", str(error))
            raise
        policy = effective_pull_policy(container)
        cached_credentials: list[Sequence[registry_credentials.RegistryCredentials]] = []

        async def get_credentials() -> Sequence[registry_credentials.RegistryCredentials]:
            if not cached_credentials:
                cached_credentials.append(await self._keyring.lookup_credentials(pod, image, secrets))
            return cached_credentials[0]

        existing_image = None if policy == "Always" else await self._inspect_image(image, record)
        if existing_image is not None and await self._pull_records.can_use_image(
            spec_image,
            existing_image.id,
            get_credentials,
            (*existing_image.repo_tags, *existing_image.repo_digests),
        ):
            text = f'Container image "{spec_image}" already present on machine and can be accessed by the pod'
            record("Normal", "Pulled", text)
            return existing_image
        if policy == "Never":
            # An unauthorized pod gets the same message, so that it cannot discover the node's images.
            message = f'Container image "{spec_image}" is not present with pull policy of Never'
            record("Warning", "ErrImageNeverPull", message)
            raise ImageError("ErrImageNeverPull", message)
        key = f"{meta.uid_of(pod)}_{image}"
        wait_seconds = self._remaining_backoff(key)
        if wait_seconds > 0:
            record("Normal", "BackOff", f'Back-off pulling image "{spec_image}"')
            previous_error = self._last_pull_errors.get(key, "")
            detail = f": {previous_error}" if previous_error else ""
            raise ImageError(
                "ImagePullBackOff", f'Back-off pulling image "{spec_image}"{detail}', wait_seconds
            )
        return await self._pull_image(spec_image, image, key, await get_credentials(), sandbox, record)

    async def _inspect_image(self, image: str, record: Record) -> cri.Image | None:
        try:
            return await self._runtime.image_status(image)
        except client.RuntimeCallError as error:
            message = f'Failed to inspect image "{image}": {error}'
            record("Warning", "InspectFailed", message)
            raise ImageError("ImageInspectError", message) from error

    def _remaining_backoff(self, key: str) -> float:
        failed_at = self._pull_failure_times.get(key)
        return (
            0.0
            if failed_at is None
            else self._backoff.remaining_seconds(key, failed_at, self._clock.monotonic())
        )

    async def _pull_image(
        self,
        spec_image: str,
        image: str,
        key: str,
        credentials: Sequence[registry_credentials.RegistryCredentials],
        sandbox: cri.PodSandboxConfig | None,
        record: Record,
    ) -> cri.Image:
        record("Normal", "Pulling", f'Pulling image "{spec_image}"')
        start_time = self._clock.monotonic()
        try:
            async with self._pull_semaphore:
                pull_start_time = self._clock.monotonic()
                pulled_image = await self._pull_and_record(spec_image, image, key, credentials, sandbox)
        except (client.RuntimeCallError, OSError) as error:
            now = self._clock.monotonic()
            self._backoff.record_attempt(key, now)
            self._pull_failure_times[key] = now
            reason, message = _pull_failure_reason(spec_image, error)
            self._last_pull_errors[key] = f"{reason}: {message}"
            record("Warning", "Failed", f'Failed to pull image "{spec_image}": {_error_text(error)}')
            raise ImageError(reason, message, self._backoff.current_delay(key)) from error
        self._pull_failure_times.pop(key, None)
        self._last_pull_errors.pop(key, None)
        now = self._clock.monotonic()
        pull_time, total = (
            format_duration(round(now - phase_start, 3)) for phase_start in (pull_start_time, start_time)
        )
        record(
            "Normal",
            "Pulled",
            f'Successfully pulled image "{spec_image}" in {pull_time} '
            f"({total} including waiting). Image size: {pulled_image.size} bytes.",
        )
        return pulled_image

    async def _pull_and_record(
        self,
        spec_image: str,
        image: str,
        key: str,
        credentials: Sequence[registry_credentials.RegistryCredentials],
        sandbox: cri.PodSandboxConfig | None,
    ) -> cri.Image:
        """Pulls an image and records the credentials used.

        Raises: RuntimeCallError, or OSError if the pull cannot be recorded.
        """
        # The intent survives a kubelet exit, after which the runtime may continue the pull.
        self._pull_records.record_pull_intent(spec_image)
        try:
            try:
                used_credential = await self._pull_with_credentials(credentials, image, sandbox)
            except asyncio.CancelledError:
                # cri-dockerd finishes the pull, and only the intent then keeps the image private.
                if self._runtime_cancels_pulls:
                    self._cancelled_pulls.setdefault(key, []).append(spec_image)
                raise
            pulled_image = await self._runtime.image_status(image)
            if pulled_image is None:
                text = f'image "{image}" not found after pull'
                raise client.RuntimeCallError("ImageStatus", "NOT_FOUND", text)
        except client.RuntimeCallError:
            self._pull_records.record_pull_result(spec_image)
            raise
        self._pull_records.record_pull_result(spec_image, pulled_image.id, used_credential)
        return pulled_image

    async def _pull_with_credentials(
        self,
        credentials: Sequence[registry_credentials.RegistryCredentials],
        image: str,
        sandbox: cri.PodSandboxConfig | None,
    ) -> registry_credentials.RegistryCredentials | None:
        """Tries each credential, or pulls anonymously, and returns the one that worked.

        Raises: RuntimeCallError with the distinct errors of all attempts.
        """
        if not credentials:
            await self._runtime.pull_image(image, None, sandbox)
            return None
        failures: dict[str, client.RuntimeCallError] = {}
        for credential in credentials:
            try:
                auth = cri.AuthConfig(username=credential.username, password=credential.password)
                await self._runtime.pull_image(image, auth, sandbox)
                return credential
            except client.RuntimeCallError as error:
                failures[_error_text(error)] = error
        if len(failures) == 1:
            raise failures.popitem()[1]
        raise client.RuntimeCallError("PullImage", "UNKNOWN", f"[{', '.join(failures)}]")

    def forget(self, uid: str) -> None:
        """Drops what is remembered of a pod that is gone."""
        self._backoff.forget_keys_with_prefix(f"{uid}_")
        # Their intents would keep an image that is imported later from counting as preloaded.
        for key in [key for key in self._cancelled_pulls if key.startswith(f"{uid}_")]:
            for spec_image in self._cancelled_pulls.pop(key):
                self._pull_records.record_pull_result(spec_image)
        for key in [key for key in self._pull_failure_times if key.startswith(f"{uid}_")]:
            del self._pull_failure_times[key]
            self._last_pull_errors.pop(key, None)
