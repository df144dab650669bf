"""The Common Expression Language with Kubernetes' libraries, types and cost limits.

It is implemented here because Python's CEL libraries lack a type checker, cost budgets and Kubernetes'
functions.

`lexer`, `parser` and `macros` build a `syntax` tree. `checker` resolves types and overloads, `cost` estimates
the cost, and `planner` compiles the tree to closures. Callers need only `environment`, `types`, `values`,
`errors` and `limits`. Nothing here does I/O.

Source: cel-spec's langdef.md, github.com/google/cel-go, k8s.io/apiserver/pkg/cel.
"""
