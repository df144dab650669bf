"""Mutating and validating admission webhooks.

``configuration`` parses the configurations, ``invocation`` matches them to a request, and ``call`` and
``review`` exchange the AdmissionReview.
"""
