// Package echo sends traffic over every kind of path between the nodes of a test cluster, and checks whether the
// underlay can read it. Its clients and servers are sockets of the test process in the network namespaces of real pods
// and nodes, so they work while the API server does not.
package echo
