// Package nodeencryption turns encryptNodes on and off under traffic, and searches the underlay for cleartext.
package nodeencryption
