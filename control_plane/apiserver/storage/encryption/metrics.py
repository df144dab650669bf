"""Metrics for encryption at rest, which are only registered if it is configured.

Source: k8s.io/apiserver/pkg/storage/value/metrics.go, .../value/encrypt/envelope/metrics/metrics.go.
"""

import hashlib

from prometheus_client import Counter, Gauge, Histogram

FROM_STORAGE = "from_storage"
TO_STORAGE = "to_storage"


def _exponential_buckets(first_bound: float, count: int) -> tuple[float, ...]:
    return tuple(first_bound * 2**index for index in range(count))


OPERATIONS = Counter(
    "apiserver_storage_transformation_operations",
    "Total number of transformations. Successful transformation will have a status 'OK' and a varied status "
    "string when the transformation fails. The status, resource, and transformation_type fields may be used "
    "for alerting purposes.",
    ("resource", "transformation_type", "transformer_prefix", "status"),
)
DURATION = Histogram(
    "apiserver_storage_transformation_duration_seconds",
    "Latencies in seconds of value transformation operations.",
    ("transformation_type", "transformer_prefix"),
    buckets=_exponential_buckets(5e-6, 25),
)
KEY_GENERATION = Histogram(
    "apiserver_storage_data_key_generation_duration_seconds",
    "Latencies in seconds of data encryption key(DEK) generation operations.",
    buckets=_exponential_buckets(5e-6, 14),
)
CACHE_MISSES = Counter(
    "apiserver_storage_envelope_transformation_cache_misses",
    "Total number of cache misses while accessing key decryption key(KEK).",
)
DEK_CACHE_SIZE = Gauge(
    "apiserver_envelope_encryption_dek_source_cache_size",
    "Number of records in data encryption key (DEK) source cache. On a restart, this value is an "
    "approximation of the number of decrypt RPC calls the server will make to the KMS plugin.",
    ("provider_name",),
)
KMS_LATENCY = Histogram(
    "apiserver_envelope_encryption_kms_operations_latency_seconds",
    "KMS operation duration with gRPC error code status total.",
    ("provider_name", "method_name", "grpc_status_code"),
    buckets=_exponential_buckets(1e-4, 20),
)
KEY_ID_TOTAL = Counter(
    "apiserver_envelope_encryption_key_id_hash",
    "Number of times a keyID is used split by transformation type, provider, and apiserver identity.",
    ("transformation_type", "provider_name", "key_id_hash", "apiserver_id_hash"),
)
KEY_ID_TIME = Gauge(
    "apiserver_envelope_encryption_key_id_hash_last_timestamp_seconds",
    "The last time in seconds when a keyID was used.",
    ("transformation_type", "provider_name", "key_id_hash", "apiserver_id_hash"),
)
KEY_ID_STATUS_TIME = Gauge(
    "apiserver_envelope_encryption_key_id_hash_status_last_timestamp_seconds",
    "The last time in seconds when a keyID was returned by the Status RPC call.",
    ("provider_name", "key_id_hash", "apiserver_id_hash"),
)
INVALID_KEY_ID = Counter(
    "apiserver_envelope_encryption_invalid_key_id_from_status",
    "Number of times an invalid keyID is returned by the Status RPC call split by error.",
    ("provider_name", "error"),
)


def hash_key_id(text: str) -> str:
    """Hashes a key ID, because it can be sensitive."""
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}" if text else ""
