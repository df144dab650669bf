"""The resources that bypass admission webhooks and policies.

Source: kubernetes/pkg/kubeapiserver/admission/exclusion.
"""

#: By group and resource. The cluster depends on authentication and authorization reviews.
VIRTUAL_RESOURCES = frozenset(
    (
        ("authentication.k8s.io", "selfsubjectreviews"),
        ("authentication.k8s.io", "tokenreviews"),
        ("authorization.k8s.io", "localsubjectaccessreviews"),
        ("authorization.k8s.io", "selfsubjectaccessreviews"),
        ("authorization.k8s.io", "selfsubjectrulesreviews"),
        ("authorization.k8s.io", "subjectaccessreviews"),
    )
)
