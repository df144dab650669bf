"""cloud-controller-manager, which manages nodes, routes and load balancers in a cloud or on metal."""
