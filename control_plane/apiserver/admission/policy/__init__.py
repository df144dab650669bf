"""Validating and mutating admission policies, which are written in CEL.

`definition` parses policies and bindings, `source` tracks them, `selection` matches them to a request, and
`evaluation` runs their expressions. `validating` and `mutating` are the two plugins.

Source: k8s.io/apiserver/pkg/admission/plugin/policy.
"""
