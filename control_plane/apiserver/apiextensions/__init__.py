"""Validates CRDs, compiles their schemas and serves their custom resources."""
