"""The names by which the API server and the controller manager track Secret-based tokens."""

from typing import Final

#: Labels of a token's Secret, with a date as their value.
LAST_USED: Final = "kubernetes.io/legacy-token-last-used"
INVALID_SINCE: Final = "kubernetes.io/legacy-token-invalid-since"
#: The ConfigMap in kube-system that has the date on which tracking began.
TRACKING_CONFIG_MAP: Final = "kube-apiserver-legacy-service-account-token-tracking"
