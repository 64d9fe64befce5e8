// Package k3s follows the installation page for k3s on nodes that imitate k3s.
package k3s
