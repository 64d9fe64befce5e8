package conditions

import "testing"

func TestReportKeepsItsReleasedEncoding(t *testing.T) {
	for text, r := range map[string]Report{
		"ab":               {Policies: "ab"},
		"ab+cd:0-":         {Policies: "ab", Gateways: "cd:0-"},
		"ab~ef:open":       {Policies: "ab", Firewall: "ef:open"},
		"ab+cd:0-~ef:open": {Policies: "ab", Gateways: "cd:0-", Firewall: "ef:open"},
	} {
		if got := ParseReport(text); got != r || r.String() != text {
			t.Errorf("got %#v and %q, want %#v and %q", got, r, r, text)
		}
	}
}

//kith:network
func FuzzParsedReportSurvivesEncoding(f *testing.F) {
	for _, seed := range []string{"", "a+b~c", "~+", "a++~~", "direct:n1"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		want := ParseReport(text)
		if got := ParseReport(want.String()); got != want {
			t.Errorf("%q: got %#v, want %#v", text, got, want)
		}
	})
}
