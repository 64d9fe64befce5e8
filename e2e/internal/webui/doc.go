// Package webui tests `kith ui` in Chromium on a real cluster. The tests cut off the API server and a node, so they
// cannot share a cluster with others.
package webui
