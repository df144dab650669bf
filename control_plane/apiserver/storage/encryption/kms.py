"""KMS v2 envelope encryption, through a plugin on a Unix socket.

A local seed is encrypted once by the plugin and stored with each value, whose key is derived from it. The
plugin's status is polled every minute, and a new key ID triggers a new seed. If the plugin is unavailable,
writes fail after three minutes, while reads continue with cached seeds.

Encryption and decryption are synchronous, so ``Envelope.learn`` fetches seeds beforehand.

Source: k8s.io/apiserver/pkg/storage/value/encrypt/envelope/kmsv2, pkg/server/options/encryptionconfig,
KEP-3299.
"""

import asyncio
import contextlib
import logging
import os
import time
import uuid
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import msgspec

from control_plane.apiserver.storage.encryption import encrypted_object, metrics
from control_plane.apiserver.storage.encryption.proto import kms_pb2 as pb
from control_plane.component_base import config_reload_metrics
from control_plane.lib import tasks
from control_plane.lib.datastore_files import encryption_at_rest
from control_plane.lib.grpc import messages
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import RpcError

log = logging.getLogger(__name__)

HEALTHY_INTERVAL = 60.0
UNHEALTHY_INTERVAL = 10.0
WRITE_TTL = 180.0
CACHE_TTL = 24 * 3600.0
_HEALTHY_TTL = 20.0
_UNHEALTHY_TTL = 3.0
#: Reads skip an unavailable plugin for this many seconds, so that they do not block the watch cache.
_RETRY_DELAY_SECONDS = 10.0
_UNAVAILABLE_CODES = ("Unavailable", "DeadlineExceeded")
_VERSIONS = ("v2", "v2beta1")
_SEED = pb.HKDF_SHA256_XNONCE_AES_GCM_SEED


class PluginError(Exception):
    """The plugin is unavailable or sent an invalid response."""

    def __init__(self, message: str, *, unavailable: bool = False) -> None:
        super().__init__(message)
        self.unavailable = unavailable


class Seed(msgspec.Struct, frozen=True):
    """A seed for data keys. ``header`` holds its encrypted form."""

    cipher: encryption_at_rest.DerivedKeyGcm
    header: pb.EncryptedObject
    fingerprint: bytes


class Plugin:
    """The client of one KMS plugin, with its health and current seed."""

    def __init__(
        self, name: str, endpoint: str, timeout: float, now: Callable[[], float] = time.time
    ) -> None:
        self.name = name
        self._channel = Channel(channel_target(endpoint))
        self._timeout_seconds = timeout
        self._now = now
        self._kms_api_version = ""
        self._last_probe_time = 0.0
        self._health_error: str | None = "not checked yet"
        self._probe_lock = asyncio.Lock()
        self._health_poll_task: asyncio.Task[None] | None = None
        self.seed: Seed | None = None
        self.seed_expires_at = 0.0
        #: Whether a decryption failed because of the plugin. ``on_recovered`` runs when it responds again.
        self.decryption_failed = False
        self.on_recovered: Callable[[], None] = lambda: None
        #: The monotonic time until which decryption calls are skipped.
        self.paused_until = 0.0

    # -- lifecycle

    async def start(self) -> None:
        """Probes the plugin and starts polling. It is not an error if the plugin is not running yet."""
        await self.probe_health()
        self._health_poll_task = tasks.start_loop(f"kms-plugin-{self.name}", self._poll_health)

    async def close(self) -> None:
        await tasks.stop(self._health_poll_task)
        await self._channel.close()

    async def _poll_health(self) -> None:
        while True:
            problem = await self.probe_health()
            await asyncio.sleep(UNHEALTHY_INTERVAL if problem else HEALTHY_INTERVAL)

    async def probe_health(self) -> str | None:
        """Returns the plugin's health error, or None. The result is cached for a few seconds."""
        async with self._probe_lock:
            age = time.monotonic() - self._last_probe_time
            if self._last_probe_time and age < (_UNHEALTHY_TTL if self._health_error else _HEALTHY_TTL):
                return self._health_error
            try:
                await self._check_plugin_status()
                self._health_error = None
            except PluginError as error:
                self._health_error = str(error)
                log.log(logging.INFO, "kms plugin failed health check probe: %s", error)
            self._last_probe_time = time.monotonic()
        if self._health_error is None:
            self.paused_until = 0.0
            if self.decryption_failed:
                self.decryption_failed = False
                self.on_recovered()
        return self._health_error

    async def check(self) -> None:
        """Checks the plugin for the health endpoints."""
        problem = await self.probe_health()
        if problem:
            raise PluginError(problem)

    async def _check_plugin_status(self) -> None:
        try:
            response = await self.call("Status", pb.StatusRequest(), pb.StatusResponse)
        except PluginError as error:
            raise PluginError(
                f"failed to perform status section of the healthz check for KMS Provider {self.name}, "
                f"error: {error}"
            ) from error
        problems: list[str] = []
        if response.healthz != "ok":
            problems.append(f"got unexpected healthz status: {response.healthz}")
        if response.version not in _VERSIONS:
            problems.append(f"expected KMSv2 API version v2, got {response.version}")
        else:
            self._kms_api_version = self._kms_api_version or response.version
            if response.version != self._kms_api_version:
                problems.append(
                    "KMSv2 API version should not change after the initial status response version "
                    f"{self._kms_api_version}, got {response.version}"
                )
        problem, code = encrypted_object.validate_key_id(response.key_id)
        if problem:
            metrics.INVALID_KEY_ID.labels(self.name, code).inc()
            problems.append(
                f'got invalid KMSv2 KeyID hash "{metrics.hash_key_id(response.key_id)}": {problem}'
            )
        else:
            key_id_hash = metrics.hash_key_id(response.key_id)
            metrics.KEY_ID_STATUS_TIME.labels(
                self.name, key_id_hash, config_reload_metrics.apiserver_id_hash()
            ).set_to_current_time()
            try:
                await self._rotate_seed(response.key_id)
            except PluginError as error:
                problems.append(str(error))
        if problems:
            summary = problems[0] if len(problems) == 1 else f"[{', '.join(problems)}]"
            raise PluginError(f"kmsv2 Provider {self.name} is not healthy, error: {summary}")

    async def _rotate_seed(self, key_id: str) -> None:
        """Generates a seed if the key ID changed, and otherwise extends the current one's lifetime."""
        expires = self._now() + WRITE_TTL
        if self.seed is not None and self.seed.header.keyID == key_id:
            self.seed_expires_at = expires
            return
        with metrics.KEY_GENERATION.time():
            raw = os.urandom(encryption_at_rest.SEED_SIZE)
        identifier = str(uuid.uuid4())
        problem, header = "", pb.EncryptedObject()
        try:
            request = pb.EncryptRequest(plaintext=raw, uid=identifier)
            response = await self.call("Encrypt", request, pb.EncryptResponse)
            header = pb.EncryptedObject(
                keyID=response.key_id, encryptedDEKSource=response.ciphertext, encryptedDEKSourceType=_SEED
            )
            for name, value in response.annotations.items():
                header.annotations[name] = value
            problem = encrypted_object.header_error(header)
        except PluginError as error:
            problem = f"failed to encrypt DEK, error: {error}"
        if problem or header.keyID != key_id:
            old_key_id = self.seed.header.keyID if self.seed else ""
            raise PluginError(
                f'failed to rotate DEK uid="{identifier}", useSeed=true, errGen={problem or "<nil>"}, '
                f'statusKeyIDHash="{metrics.hash_key_id(key_id)}", '
                f'encryptKeyIDHash="{metrics.hash_key_id(header.keyID)}", '
                f'stateKeyIDHash="{metrics.hash_key_id(old_key_id)}"'
            )
        self.seed = Seed(
            encryption_at_rest.DerivedKeyGcm(raw), header, encrypted_object.seed_cache_key(header)
        )
        self.seed_expires_at = expires
        log.info("kms plugin %s: new seed, key ID hash %s", self.name, metrics.hash_key_id(key_id))

    # -- calls

    async def call(self, method: str, request: Any, response: Any) -> Any:
        """Calls a gRPC method of the plugin.

        Raises: PluginError.
        """
        grpc_method = f"/v2.KeyManagementService/{method}"
        start_time = time.perf_counter()
        code = "OK"
        try:
            data = await self._channel.unary(grpc_method, request.SerializeToString(), self._timeout_seconds)
            return messages.decode(response, data)
        except RpcError as error:
            code = error.code.go_name
            raise PluginError(error.go_message, unavailable=code in _UNAVAILABLE_CODES) from error
        finally:
            elapsed = time.perf_counter() - start_time
            metrics.KMS_LATENCY.labels(self.name, grpc_method, code).observe(elapsed)

    def encryption_seed(self) -> Seed:
        """Returns the current seed for encryption.

        Raises: CipherError.
        """
        if self.seed is None:
            raise encryption_at_rest.CipherError("got unexpected nil transformer")
        now = self._now()
        if now > self.seed_expires_at:
            raise encryption_at_rest.CipherError(
                f'encryptedDEKSource with keyID hash "{metrics.hash_key_id(self.seed.header.keyID)}" '
                f"expired at {_format_timestamp(self.seed_expires_at)} "
                f"(current time is {_format_timestamp(now)})"
            )
        return self.seed


class Envelope:
    """Encrypts with the current seed, and decrypts with any seed that the plugin can decrypt."""

    def __init__(self, plugin: Plugin) -> None:
        self._plugin = plugin
        self._cipher_cache: dict[bytes, tuple[encryption_at_rest.Cipher, float]] = {}
        self._pending_decryptions: dict[bytes, asyncio.Future[None]] = {}
        #: The retry times for seeds that the plugin failed to decrypt.
        self._retry_times: dict[bytes, float] = {}

    def encrypt(self, context: bytes, value: bytes) -> bytes:
        seed = self._plugin.encryption_seed()
        if seed.fingerprint not in self._cipher_cache:
            self._cache_cipher(seed.fingerprint, seed.cipher)
        self._record_key_id_use(metrics.TO_STORAGE, seed.header.keyID)
        envelope = pb.EncryptedObject()
        envelope.CopyFrom(seed.header)
        envelope.encryptedData = seed.cipher.encrypt(context, value)
        return envelope.SerializeToString()

    def decrypt(self, context: bytes, value: bytes) -> tuple[bytes, bool]:
        """The value and whether it is stale. Raises CipherError."""
        envelope = encrypted_object.read(value)
        seed = self._plugin.seed
        seed_id = encrypted_object.seed_cache_key(envelope)
        if seed is not None and seed.fingerprint == seed_id:
            cipher: encryption_at_rest.Cipher = seed.cipher
        elif seed_id in self._cipher_cache:
            cipher = self._cipher_cache[seed_id][0]
        else:
            self._plugin.decryption_failed = True
            raise encryption_at_rest.CipherError(
                f"failed to decrypt DEK, error: KMS provider {self._plugin.name} has not decrypted it"
            )
        self._record_key_id_use(metrics.FROM_STORAGE, envelope.keyID)
        plaintext = cipher.decrypt(context, envelope.encryptedData)
        is_stale = (
            seed is None or envelope.keyID != seed.header.keyID or envelope.encryptedDEKSourceType != _SEED
        )
        return plaintext, is_stale

    async def prefetch_seed(self, value: bytes) -> None:
        """Has the plugin decrypt a value's seed unless it is cached. ``decrypt`` reports any failure."""
        try:
            envelope = encrypted_object.read(value)
        except encryption_at_rest.CipherError:
            return
        seed_id = encrypted_object.seed_cache_key(envelope)
        seed = self._plugin.seed
        if seed_id in self._cipher_cache or (seed is not None and seed.fingerprint == seed_id):
            return
        if time.monotonic() < max(self._plugin.paused_until, self._retry_times.get(seed_id, 0.0)):
            return
        pending_decryption = self._pending_decryptions.get(seed_id)
        if pending_decryption is not None:
            await asyncio.shield(pending_decryption)
            return
        done_future = self._pending_decryptions[seed_id] = asyncio.get_running_loop().create_future()
        try:
            await self._decrypt_seed(envelope, seed_id)
        except (PluginError, ValueError) as error:
            log.error("kms plugin %s: failed to decrypt DEK, error: %s", self._plugin.name, error)
            retry_at = time.monotonic() + _RETRY_DELAY_SECONDS
            if isinstance(error, PluginError) and error.unavailable:
                self._plugin.paused_until = retry_at
            else:
                self._retry_times[seed_id] = retry_at
        finally:
            del self._pending_decryptions[seed_id]
            done_future.set_result(None)

    async def _decrypt_seed(self, envelope: pb.EncryptedObject, seed_id: bytes) -> None:
        metrics.CACHE_MISSES.inc()
        request = pb.DecryptRequest(
            ciphertext=envelope.encryptedDEKSource, uid=str(uuid.uuid4()), key_id=envelope.keyID
        )
        for name, annotation in envelope.annotations.items():
            request.annotations[name] = annotation
        response = await self._plugin.call("Decrypt", request, pb.DecryptResponse)
        raw: bytes = response.plaintext
        is_derived = envelope.encryptedDEKSourceType == _SEED
        self._cache_cipher(
            seed_id, encryption_at_rest.DerivedKeyGcm(raw) if is_derived else encryption_at_rest.AesGcm(raw)
        )

    def _cache_cipher(self, seed_id: bytes, cipher: encryption_at_rest.Cipher) -> None:
        now = time.monotonic()
        for old in [key for key, (_, expiry) in self._cipher_cache.items() if expiry < now]:
            del self._cipher_cache[old]
        self._cipher_cache[seed_id] = (cipher, now + CACHE_TTL)
        self._retry_times.pop(seed_id, None)
        metrics.DEK_CACHE_SIZE.labels(self._plugin.name).set(len(self._cipher_cache))

    def _record_key_id_use(self, direction: str, key_id: str) -> None:
        labels = (
            direction,
            self._plugin.name,
            metrics.hash_key_id(key_id),
            config_reload_metrics.apiserver_id_hash(),
        )
        metrics.KEY_ID_TOTAL.labels(*labels).inc()
        metrics.KEY_ID_TIME.labels(*labels).set_to_current_time()


def channel_target(endpoint: str) -> str:
    """The channel's form of ``unix:///path``, ``unix:path`` or of an abstract ``unix:///@name``."""
    return "unix:///" + endpoint.removeprefix("unix:").lstrip("/")


def _format_timestamp(seconds: float) -> str:
    with contextlib.suppress(OverflowError, OSError):
        return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return str(seconds)
