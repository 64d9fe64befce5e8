// Package datapathtest tests the policy compiler and the kernel together, with real packets. It contains only tests,
// which need root and the build tag "kernel".
//
// Each test compiles policies and writes the rules, using package nft, into a test network of namespaces around one
// node (the type lab in lab_kernel_test.go). It then checks which packets arrive, against policy.Decide or against a
// fixed expectation.
//
// Invariants: the tests use only the exported API of package nft, and send no packet outside the test network.
//
// Out of scope: encoding, reading and watching the table (policy/nft), and WireGuard, which the tests replace with a
// veth pair.
package datapathtest
