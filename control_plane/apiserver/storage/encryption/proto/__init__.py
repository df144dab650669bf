"""Protobuf messages for the KMS v2 API and its storage format."""
