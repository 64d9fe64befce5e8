package reservedkeys

import (
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

func TestSelectorsUseEqualityForOneValueAndInForSeveral(t *testing.T) {
	for want, selector := range map[string]*metav1.LabelSelector{
		"kith.network/peer=api-server":           APIServerSelector(),
		"kith.network/domain=example.org":        DomainSelector("example.org", "example.org"),
		"kith.network/domain in (a.org,b.org)":   DomainSelector("b.org", "a.org"),
		"kith.network/subdomains-of=example.org": SubdomainsSelector("example.org"),
	} {
		if got := metav1.FormatLabelSelector(selector); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestCheckNameAcceptsOnlyDomainNamesThatFitInALabelValue(t *testing.T) {
	for name, want := range map[string]bool{
		"example.org": true, "API.Example.org": true, "a._b.c": true, "1password.com": true, "xn--e1a.xn--p1ai": true,
		strings.Repeat("a", 59) + ".org": true, strings.Repeat("a", 60) + ".org": false,
		"": false, "org": false, "*.example.org": false, "example.org.": false, "a..org": false, "_sip.example.org": false,
		"a-.org": false, "192.0.2.1": false, "example.org\n": false,
	} {
		if err := CheckName(name); (err == nil) != want {
			t.Errorf("CheckName(%q) = %v, want valid: %t", name, err, want)
		}
	}
}

func FuzzCheckedNameIsALabelValue(f *testing.F) {
	f.Add("example.org")
	f.Fuzz(func(t *testing.T, name string) {
		if reasons := validation.IsValidLabelValue(name); CheckName(name) == nil && len(reasons) > 0 {
			t.Errorf("CheckName accepts %q, which the API server rejects: %v", name, reasons)
		}
	})
}
