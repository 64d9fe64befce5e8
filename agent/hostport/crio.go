package hostport

import (
	"bytes"
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/kithnet/kith/agent/localpod"
)

// crioTable is the table of CRI-O's nftables backend. The names and hashes in this file follow CRI-O's package
// internal/hostport.
const crioTable = "crio-hostports"

// hasCRIORules reports whether CRI-O's iptables or nftables backend has rules for the forward.
func (r *chainReader) hasCRIORules(f localpod.PortForward) bool {
	family := tableFamily(f)
	if len(r.ruleComments(chainKey{family, "nat", crioChain(f)})) > 0 {
		return true
	}
	if _, known := r.crioSandboxes[family]; !known {
		r.crioSandboxes[family] = r.readCRIOSandboxes(family)
	}
	return slices.Contains(r.crioSandboxes[family], crioHash(f.ContainerID))
}

// readCRIOSandboxes returns the hashed IDs of the sandboxes whose host ports CRI-O's nftables backend forwards.
func (r *chainReader) readCRIOSandboxes(family nftables.TableFamily) (hashes []string) {
	// A flush of the table deletes the rules, but keeps the elements of the maps.
	if len(r.ruleComments(chainKey{family, crioTable, "hostports"})) == 0 {
		return nil
	}
	for _, name := range []string{"hostports", "hostipports"} {
		elements, err := r.conn.GetSetElements(&nftables.Set{Table: &nftables.Table{Family: family, Name: crioTable}, Name: name})
		r.err = errors.Join(r.err, err)
		for _, e := range elements {
			hashes = append(hashes, e.Comment)
		}
	}
	return hashes
}

// hasLegacyCRIORules reports whether the entries of iptables-legacy's NAT table include CRI-O's rules for the forward.
// A flush leaves the chain in place, so the chain must contain CRI-O's comment. Each chain starts with an entry that has
// the target ERROR and the chain's name.
func hasLegacyCRIORules(entries []byte, f localpod.PortForward) bool {
	_, fromChain, _ := bytes.Cut(entries, []byte(crioChain(f)))
	rules, _, _ := bytes.Cut(fromChain, []byte("ERROR\x00"))
	return bytes.Contains(rules, fmt.Appendf(nil, " hostport %d\x00", f.Port))
}

// crioChain returns the name of the chain in which CRI-O's iptables backend translates the forward.
func crioChain(f localpod.PortForward) string {
	var hostIP string
	if f.HostIP.IsValid() {
		hostIP = f.HostIP.String()
	}
	return crioChainPrefix + crioHash(fmt.Sprintf("%s%d%s%s", f.ContainerID, f.Port, strings.ToUpper(f.Protocol), hostIP))
}

func crioHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return base32.StdEncoding.EncodeToString(sum[:])[:16]
}
