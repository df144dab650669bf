"""Status controllers for PodDisruptionBudgets and ValidatingAdmissionPolicies."""
