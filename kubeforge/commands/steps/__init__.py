"""The steps of `kubeforge up`, which `kubeforge.commands.up` puts in order. Other commands use some too."""
