// Package datapathtest tests the policy compiler and the kernel together, with real packets. It has only tests, which
// need root and the build tag kernel.
//
// Input: policies, which a test compiles and writes with package nft into a lab of network namespaces around one node
// (lab_kernel_test.go). Output: which packets arrive, compared with policy.Decide or with the test's expectation.
//
// Invariants: the tests use only the exported API of package nft, and send no packet outside the lab.
//
// Out of scope: encoding, reading and watching the table (policy/nft), and WireGuard, for which a veth pair stands in.
package datapathtest
