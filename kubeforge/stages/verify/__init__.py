"""Whether the cluster does its job: nodes Ready, DNS answers, a pod reaches a pod through a Service."""
