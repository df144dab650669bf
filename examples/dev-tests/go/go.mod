module example.com/dev-tests

go 1.27.0

require (
	k8s.io/apimachinery v0.37.4
	k8s.io/client-go v0.37.4
)
