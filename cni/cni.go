// Package cni implements the five operations of CNI specification 1.1.0 as plain functions: Add, Del, Check, GC and
// Status. A Call is the container runtime's invocation, a Request is its parsed form, and an Attachment is the node's
// record of one pod interface.
//
// Each operation acts through Deps: IP allocation, attachment records, veths, conntrack, and the Gate, which blocks a
// pod's traffic until its policies are applied. An operation returns a CNI result, or an error that ToError converts to
// a CNI error code. The function FindDrift compares the records with the kernel's state of the host-side veths.
//
// Invariants:
//   - An attachment and its IPs are recorded before the kernel is changed. The record is deleted only after the pod's
//     traffic is blocked and its host ports, veth and conntrack entries are deleted, so a crash leaks nothing that DEL
//     or GC cannot find.
//   - A failed Add rolls back all its changes, or leaves the record for DEL and GC to clean up.
//   - An attachment's host interface name and MAC addresses are derived from its Key, until a chained plugin or the pod
//     sets another MAC address.
//   - Del and GC succeed if the attachment is already deleted.
//
// Out of scope: sockets, files and the kernel (see the subpackages), network policy, and locking. Callers must
// serialize the operations of one container, and run GC exclusively.
package cni

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
)

// HostVethPrefix is the name prefix of every host-side veth.
const HostVethPrefix = "kith-"

// HostMAC returns the MAC address of every host-side veth. It is a constant, so that a pod's permanent neighbor entry
// for its gateway never changes.
func HostMAC() MAC { return MAC{0x02, 'k', 'i', 't', 'h', 1} }

// MAC is a 48-bit Ethernet address. Unlike net.HardwareAddr, it is comparable.
type MAC [6]byte

// Key identifies an attachment. The CNI specification guarantees that the pair is unique on a node.
type Key struct {
	ContainerID string `json:"containerID"`
	IfName      string `json:"ifname"`
}

// Pod identifies the pod that an attachment belongs to.
type Pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid,omitempty"`
}

// Attachment is the node's record of one pod interface.
type Attachment struct {
	Key
	// Network is the name of the network configuration.
	Network       string       `json:"network"`
	Netns         string       `json:"netns"`
	Pod           Pod          `json:"pod"`
	HostInterface string       `json:"hostInterface"`
	HostMAC       MAC          `json:"hostMAC"`
	PodMAC        MAC          `json:"podMAC"`
	MTU           int          `json:"mtu"`
	Addresses     []netip.Addr `json:"addresses"`
	// Complete is set once ADD has finished: the pod's policies are in the kernel and its traffic is unblocked.
	Complete bool `json:"complete,omitempty"`
}

// NewAttachment returns the attachment for a request, without IPs.
func NewAttachment(r Request, mtu int) Attachment {
	a := attachmentForKey(r.Key)
	a.Network = r.Config.Name
	a.Netns = r.Netns
	a.Pod = r.Pod
	a.MTU = mtu
	return a
}

func attachmentForKey(k Key) Attachment {
	return Attachment{Key: k, HostInterface: k.HostInterface(), HostMAC: HostMAC(), PodMAC: k.podMAC()}
}

// HostInterface returns the name of the host side of the attachment's veth.
func (k Key) HostInterface() string {
	sum := k.hash()
	return HostVethPrefix + hex.EncodeToString(sum[:5])
}

// String returns containerID/ifName.
func (k Key) String() string { return k.ContainerID + "/" + k.IfName }

func (k Key) hash() [sha256.Size]byte { return sha256.Sum256([]byte(k.String())) }

// podMAC derives the pod's MAC address, which is locally administered and unicast, from the hash of k. It uses
// different bytes of the hash than HostInterface does.
func (k Key) podMAC() MAC {
	sum := k.hash()
	m := MAC(sum[8:14])
	m[0] = m[0]&^0x01 | 0x02
	return m
}

// String returns the address as six pairs of hex digits.
func (m MAC) String() string {
	return fmt.Sprintf("%02x:%02x:%02x:%02x:%02x:%02x", m[0], m[1], m[2], m[3], m[4], m[5])
}

// MarshalText implements encoding.TextMarshaler, in the format of String.
func (m MAC) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

// UnmarshalText parses six colon-separated pairs of hex digits.
func (m *MAC) UnmarshalText(text []byte) error {
	s := string(text)
	if len(s) != 17 {
		return fmt.Errorf("hardware address %q: not six pairs of hex digits", s)
	}
	for i := range m {
		if i > 0 && s[3*i-1] != ':' {
			return fmt.Errorf("hardware address %q: not six pairs of hex digits", s)
		}
		if _, err := hex.Decode(m[i:i+1], text[3*i:3*i+2]); err != nil {
			return fmt.Errorf("hardware address %q: %w", s, err)
		}
	}
	return nil
}
