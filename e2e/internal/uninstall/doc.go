// Package uninstall tests each way to remove Kith, and changes of Kith's directories.
package uninstall
