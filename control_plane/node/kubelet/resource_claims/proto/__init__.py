"""Messages between the kubelet and drivers of claimed devices."""
