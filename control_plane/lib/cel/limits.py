"""How much expressions may cost, and how big things may be.

One unit is roughly a simple field access. Source: k8s.io/apiserver/pkg/apis/cel/config.go, pkg/cel/limits.go,
k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/validation/validation.go, cel-go parser/options.go.
"""

from typing import Final

#: One evaluation of one expression.
PER_CALL_LIMIT: Final = 1_000_000
#: All expressions of one policy binding, or of one custom resource.
RUNTIME_CEL_COST_BUDGET: Final = 10_000_000
#: All match conditions of one webhook or policy.
RUNTIME_CEL_COST_BUDGET_MATCH_CONDITIONS: Final = 2_500_000
#: The estimate of one rule of a custom resource definition, and of all its rules together.
STATIC_ESTIMATED_COST_LIMIT: Final = 10_000_000
STATIC_ESTIMATED_CRD_COST_LIMIT: Final = 100_000_000
#: The longest message a messageExpression may make, in bytes.
MAX_EVALUATED_MESSAGE_EXPRESSION_SIZE_BYTES: Final = 5 * 1024

MAX_REQUEST_SIZE_BYTES: Final = 3 * 1024 * 1024
MAX_DURATION_SIZE_JSON: Final = 32
MAX_DATETIME_SIZE_JSON: Final = 32
MIN_DURATION_SIZE_JSON: Final = 3
JSON_DATE_SIZE: Final = 12
MIN_DATETIME_SIZE_JSON: Final = 21
MIN_STRING_SIZE: Final = 2
MIN_BOOL_SIZE: Final = 4
MIN_NUMBER_SIZE: Final = 1

#: Code points in one expression.
EXPRESSION_SIZE_LIMIT: Final = 100_000
#: How deep an expression may nest.
RECURSION_LIMIT: Final = 250
#: The maximum number of errors reported for one expression.
ERROR_LIMIT: Final = 100

STRING_TRAVERSAL_COST_FACTOR: Final = 0.1
REGEX_STRING_LENGTH_COST_FACTOR: Final = 0.25
LIST_CREATE_BASE_COST: Final = 10
MAP_CREATE_BASE_COST: Final = 30
STRUCT_CREATE_BASE_COST: Final = 40
#: The maximum characters and elements in one result, because cost is charged only after it is built.
MAX_TEXT: Final = 32 * 1024 * 1024
MAX_ELEMENTS: Final = 4_000_000
MAX_UINT64: Final = 2**64 - 1
