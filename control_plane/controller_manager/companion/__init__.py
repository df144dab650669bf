"""companion-controllers: runs the controllers that upstream's kube-controller-manager lacks, next to it."""
