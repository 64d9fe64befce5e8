package lint

import "testing"

func TestHeuristicsMatchWholeWords(t *testing.T) {
	for _, tt := range []struct {
		words wordList
		text  string
		want  bool
	}{
		{proxyWords, "oauth2-proxy", true},
		{proxyWords, "HTTPProxy", true},
		{proxyWords, "istio-ingressgateway", true},
		{proxyWords, "shop-hongkong", false},
		{scraperWords, "kube-prometheus-stack", true},
		{scraperWords, "vmagent", true},
		{scraperWords, "promotions", false},
		{scraperWords, "reservation-observer", false},
	} {
		if got := tt.words.occursIn(tt.text); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.text, got, tt.want)
		}
	}
}
