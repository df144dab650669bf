"""kube-proxy: Service addresses programmed into the kernel."""
