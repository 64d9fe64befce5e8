package ipam

import (
	"net/netip"
	"time"

	"github.com/kithnet/kith/cni"
)

// The types in this file define version 1 of the journal's on-disk format. They duplicate types of package cni, so that
// a change in that package cannot change the format. Any new field must be optional, because an older agent ignores it
// and drops it when compacting the journal.

type entryV1 struct {
	Op         string        `json:"op"`
	Version    int           `json:"version,omitempty"`
	Attachment *attachmentV1 `json:"attachment,omitempty"`
	Key        *keyV1        `json:"key,omitempty"`
	Addresses  []netip.Addr  `json:"addresses,omitempty"`
	Time       time.Time     `json:"time,omitzero"`
	Holds      []hold        `json:"holds,omitzero"`
}

type keyV1 struct {
	ContainerID string `json:"containerID"`
	IfName      string `json:"ifname"`
}

type podV1 struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid,omitempty"`
}

type attachmentV1 struct {
	keyV1
	Network       string       `json:"network"`
	Netns         string       `json:"netns"`
	Pod           podV1        `json:"pod"`
	HostInterface string       `json:"hostInterface"`
	HostMAC       cni.MAC      `json:"hostMAC"`
	PodMAC        cni.MAC      `json:"podMAC"`
	MTU           int          `json:"mtu"`
	Addresses     []netip.Addr `json:"addresses"`
	Complete      bool         `json:"complete,omitempty"`
}

func (e journalEntry) toV1() entryV1 {
	s := entryV1{Op: e.Op, Version: e.Version, Key: (*keyV1)(e.Key), Addresses: e.Addresses, Time: e.Time, Holds: e.Holds}
	if a := e.Attachment; a != nil {
		s.Attachment = &attachmentV1{
			keyV1: keyV1(a.Key), Network: a.Network, Netns: a.Netns, Pod: podV1(a.Pod), HostInterface: a.HostInterface,
			HostMAC: a.HostMAC, PodMAC: a.PodMAC, MTU: a.MTU, Addresses: a.Addresses, Complete: a.Complete,
		}
	}
	return s
}

func (v entryV1) toEntry() journalEntry {
	e := journalEntry{Op: v.Op, Version: v.Version, Key: (*cni.Key)(v.Key), Addresses: v.Addresses, Time: v.Time, Holds: v.Holds}
	if a := v.Attachment; a != nil {
		e.Attachment = &cni.Attachment{
			Key: cni.Key(a.keyV1), Network: a.Network, Netns: a.Netns, Pod: cni.Pod(a.Pod), HostInterface: a.HostInterface,
			HostMAC: a.HostMAC, PodMAC: a.PodMAC, MTU: a.MTU, Addresses: a.Addresses, Complete: a.Complete,
		}
	}
	return e
}
