"""The steps of `kubeforge up`. `pipeline` puts them in order."""
