// Package sites tests node encryption, and clusters whose nodes are behind NAT. Its clients and servers are sockets of
// the test process in the network namespaces of real pods and nodes, so they work while the API server does not.
package sites
