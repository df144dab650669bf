"""The Common Expression Language with Kubernetes' libraries, types and cost limits.

An own engine: Python's libraries for CEL have no type checker, no cost budgets and none of Kubernetes'
functions.

An expression goes through `lexer` and `parser` (with `macros`) to a tree (`syntax`), through `checker` to
types and overloads, through `cost` to a static estimate, and through `planner` to Python closures.
`environment` ties these together and is, with `types`, `values`, `errors` and `limits`, all that users need.
Nothing here does I/O.

Source: cel-spec's langdef.md, github.com/google/cel-go, k8s.io/apiserver/pkg/cel.
"""
