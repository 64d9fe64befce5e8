package nodefirewall

import (
	"net/netip"
	"slices"
)

// maxDestinationClasses limits the work of compareByDestination.
const maxDestinationClasses = 256

// compareByDestination is like compareFilters, for rules that may name destinations. It returns false if they name too
// many different ones.
func compareByDestination(before, after Filter) (changes []Change, complete bool) {
	classes := destinationClasses(slices.Concat(before.Firewalls, after.Firewalls))
	if len(classes) > maxDestinationClasses {
		return nil, false
	}
	for _, class := range classes {
		applies := func(r Rule) bool { return r.matchesDestination(class[0].Addr()) }
		for _, c := range compareFilters(before.withRules(applies), after.withRules(applies)) {
			i := slices.IndexFunc(changes, func(known Change) bool { known.To = nil; return hasSameEffect(known, c) })
			if i < 0 {
				i, changes = len(changes), append(changes, c)
			}
			changes[i].To = ipSet(slices.Concat(changes[i].To, class)).Prefixes()
		}
	}
	for i, c := range changes {
		changes[i].From, changes[i].To = inFamiliesOf(c.From, c.To), inFamiliesOf(c.To, c.From)
		if !slices.ContainsFunc(changes[i].To, func(p netip.Prefix) bool { return p.Bits() > 0 }) {
			changes[i].To = nil
		}
	}
	return slices.DeleteFunc(changes, func(c Change) bool { return len(c.From) == 0 }), true
}

// destinationClasses divides all addresses into sets within which no rule makes a distinction. It stops early once
// there are too many.
func destinationClasses(objects []NodeFirewall) [][]netip.Prefix {
	classes := [][]netip.Prefix{allAddresses()}
	for _, o := range objects {
		for _, r := range o.Rules {
			if r.To == nil || len(classes) > maxDestinationClasses {
				continue
			}
			var next [][]netip.Prefix
			for _, class := range classes {
				outside := subtract(ipSet(class), ipSet(r.To))
				next = append(next, outside, subtract(ipSet(class), ipSet(outside)))
			}
			classes = slices.DeleteFunc(next, func(class []netip.Prefix) bool { return len(class) == 0 })
		}
	}
	return classes
}

// inFamiliesOf returns the CIDRs whose IP family occurs in others.
func inFamiliesOf(cidrs, others []netip.Prefix) (all []netip.Prefix) {
	for _, f := range families() {
		if len(f.only(others)) > 0 {
			all = append(all, f.only(cidrs)...)
		}
	}
	return all
}
