//go:build upstream && servers

package main

// clients is empty in the demo's build, which saves compiling kubeadm and kubectl.
var clients map[string]func()
