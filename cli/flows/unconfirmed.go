package flows

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/policy/flow"
)

// unconfirmedName is a name that the API server does not know, or could not be asked about. The name is still valid if
// it occurs in a flow record, because records outlive pods.
type unconfirmedName struct {
	flag      string // the flag with its value
	problem   error  // the result of the lookup
	isService bool
	matches   flow.Matcher
	searches  []flow.Query // together they return a matching record, if an agent has one
}

func (f *filter) addUnconfirmed(u unconfirmedName) {
	if u.problem != nil {
		f.unconfirmedNames = append(f.unconfirmedNames, u)
	}
}

// confirm accepts the names that occur in records.
func (f *filter) confirm(records []flow.Record) {
	f.unconfirmedNames = slices.DeleteFunc(f.unconfirmedNames, func(u unconfirmedName) bool {
		return slices.ContainsFunc(records, func(r flow.Record) bool { return r.Lost == 0 && u.matches(&r) })
	})
}

// confirmBySearch looks for the missing names in all records, regardless of the other filters.
func (f *filter) confirmBySearch(read func(flow.Query) []flow.Record) {
	for _, u := range slices.Clone(f.unconfirmedNames) {
		for _, q := range u.searches {
			if lookup.IsMissing(u.problem) {
				f.confirm(read(q))
			}
		}
	}
}

// missingNames returns an error for the names that certainly match nothing.
func (f *filter) missingNames() error {
	var all []error
	for _, u := range f.unconfirmedNames {
		if lookup.IsMissing(u.problem) {
			all = append(all, fmt.Errorf("%s: %w", u.flag, u.problem))
		}
	}
	return errors.Join(all...)
}

// warnOfUnreadServices prints a warning for each Service whose pods and IPs are unknown.
func (f *filter) warnOfUnreadServices(w io.Writer) {
	for _, u := range f.unconfirmedNames {
		if u.isService && !lookup.IsMissing(u.problem) {
			fmt.Fprintf(w, "warning: %s: only flows that record the Service's name are shown: %v\n", u.flag, u.problem)
		}
	}
}

// noteUncheckedNames explains an empty result: it lists the names that may be misspelled.
func (f *filter) noteUncheckedNames(w io.Writer) {
	for _, u := range f.unconfirmedNames {
		if !u.isService && !lookup.IsMissing(u.problem) {
			fmt.Fprintf(w, "note: %s: not checked whether it exists: %v\n", u.flag, u.problem)
		}
	}
}

// prepareToFollow warns of the missing names, which may be created later. It returns an error for a missing Service,
// because a Service's selector is read only once.
func (f *filter) prepareToFollow(w io.Writer) error {
	for _, u := range f.unconfirmedNames {
		switch {
		case !lookup.IsMissing(u.problem):
		case u.isService:
			return fmt.Errorf("%s: %w", u.flag, u.problem)
		default:
			fmt.Fprintf(w, "warning: %s matches nothing yet: %v\n", u.flag, u.problem)
		}
	}
	return nil
}
