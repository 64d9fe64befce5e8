package ipam

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
)

// maxFreed is how many freed addresses of a family wait while others were never used. More, and the
// one freed longest ago comes before the next never used one.
const maxFreed = 1024

// family is the CIDRs of one address family, in the order they are used up.
type family struct {
	name   string
	ranges []addressRange
}

// addressRange is the usable addresses of a CIDR.
type addressRange struct {
	cidr netip.Prefix
	// cursor is the next address to look at for one never used; all before it were seen.
	cursor netip.Addr
}

func newFamilies(cidrs []netip.Prefix) (v4, v6 family, err error) {
	v4, v6 = family{name: "IPv4"}, family{name: "IPv6"}
	for i, p := range cidrs {
		if !p.IsValid() || p != p.Masked() || p.Addr().Is4In6() {
			return family{}, family{}, fmt.Errorf("pod CIDR %s: not a network", p)
		}
		for _, other := range cidrs[:i] {
			if p.Overlaps(other) {
				return family{}, family{}, fmt.Errorf("pod CIDR %s: overlaps %s", p, other)
			}
		}
		f := &v6
		if p.Addr().Is4() {
			f = &v4
		}
		f.ranges = append(f.ranges, addressRange{cidr: p, cursor: first(p)})
	}
	return v4, v6, nil
}

// first returns the first address that pods may have: the CIDR's own and the node's mesh address,
// which is the one after it, come before.
func first(p netip.Prefix) netip.Addr { return p.Addr().Next().Next() }

// holds says whether pods may have this address.
func (r addressRange) holds(addr netip.Addr) bool {
	if !addr.IsValid() || !r.cidr.Contains(addr) || addr.Less(first(r.cidr)) {
		return false
	}
	broadcast := addr.Is4() && !r.cidr.Contains(addr.Next())
	return !broadcast
}

// next returns the address to use next, other than those to skip.
func (f *family) next(st *state, skip []netip.Addr) (netip.Addr, bool) {
	freed, waiting := f.oldestFreed(st, skip)
	if waiting > maxFreed {
		return freed, true
	}
	for i := range f.ranges {
		if addr, ok := f.ranges[i].neverUsed(st, skip); ok {
			return addr, true
		}
	}
	return freed, waiting > 0
}

// oldestFreed returns the address freed longest ago, and how many wait.
func (f *family) oldestFreed(st *state, skip []netip.Addr) (oldest netip.Addr, waiting int) {
	for _, addr := range st.freed.order {
		if !f.holds(addr) || slices.Contains(skip, addr) {
			continue
		}
		if waiting == 0 {
			oldest = addr
		}
		waiting++
	}
	return oldest, waiting
}

func (f *family) holds(addr netip.Addr) bool {
	for _, r := range f.ranges {
		if r.holds(addr) {
			return true
		}
	}
	return false
}

func (r *addressRange) neverUsed(st *state, skip []netip.Addr) (netip.Addr, bool) {
	for r.holds(r.cursor) && st.seen(r.cursor) {
		r.cursor = r.cursor.Next()
	}
	// The cursor stays before skipped addresses, which become free without a Release.
	for addr := r.cursor; r.holds(addr); addr = addr.Next() {
		if !st.seen(addr) && !slices.Contains(skip, addr) {
			return addr, true
		}
	}
	return netip.Addr{}, false
}

// usage returns the family's CIDRs and how many of their addresses are in use.
func (f *family) usage(st *state) string {
	parts := make([]string, len(f.ranges))
	for i, r := range f.ranges {
		parts[i] = fmt.Sprintf("%s (%d of %s in use)", r.cidr, r.used(st), r.sizeText())
	}
	return f.name + " " + strings.Join(parts, ", ")
}

// used returns how many addresses of the range pods have.
func (r addressRange) used(st *state) int {
	used := 0
	for addr := range st.used {
		if r.holds(addr) {
			used++
		}
	}
	return used
}

func (r addressRange) sizeText() string {
	if bits := r.bits(); bits >= 53 {
		return fmt.Sprintf("2^%d", bits)
	}
	return fmt.Sprint(int64(r.size()))
}

func (r addressRange) bits() int { return r.cidr.Addr().BitLen() - r.cidr.Bits() }

// size returns how many addresses pods may have.
func (r addressRange) size() float64 {
	reserved := 2.0
	if r.cidr.Addr().Is4() {
		reserved = 3
	}
	return max(0, math.Exp2(float64(r.bits()))-reserved)
}
