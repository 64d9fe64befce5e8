package whyservices

import "testing"

func TestResponseIsWrongOnlyIfAConnectionContradictsIt(t *testing.T) {
	onlyIPv6 := map[string]bool{ipv4: false, ipv6: true}
	right := []familyVerdict{{ipv4, blocked}, {ipv6, passes}}
	for name, c := range map[string]struct {
		answer   response
		exitCode int
		primary  string
		works    map[string]bool
		want     string
	}{
		"the primary family works":    {response{passes, right}, 0, ipv6, onlyIPv6, dependsOnFamily},
		"the primary family fails":    {response{passes, right}, 0, ipv4, onlyIPv6, wrong},
		"unclear with sure entries":   {response{unclear, right}, 2, ipv4, onlyIPv6, dependsOnFamily},
		"unclear with a wrong entry":  {response{unclear, []familyVerdict{{ipv6, blocked}}}, 2, ipv4, onlyIPv6, wrong},
		"unclear without entries":     {response{unclear, nil}, 2, ipv4, onlyIPv6, unclear},
		"stops with an open family":   {response{blocked, right}, 1, ipv4, onlyIPv6, wrong},
		"passes for both families":    {response{passes, nil}, 0, ipv6, onlyIPv6, wrong},
		"passes without an IP":        {response{passes, nil}, 0, "", nil, wrong},
		"stops without an IP":         {response{blocked, nil}, 1, "", nil, blocked},
		"another verdict's exit code": {response{blocked, nil}, 0, "", nil, wrong},
		"no verdict":                  {response{}, 1, "", nil, wrong},
	} {
		got, err := c.answer.outcome(), c.answer.check(c.exitCode, c.primary, c.works)
		if err != nil {
			got = wrong
		}
		if got != c.want {
			t.Errorf("%s: got %q (%v), want %q", name, got, err, c.want)
		}
	}
}
