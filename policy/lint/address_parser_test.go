package lint

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
)

func TestParseAddressesFindsOnlyWhatIsDialed(t *testing.T) {
	for _, tt := range []struct{ setting, value, want string }{
		{"A", "https://api.shop/v1?x", "[api.shop:443]"},
		{"A", "jdbc:postgresql://db:5432/shop", "[db:5432]"},
		{"A", "postgres://user:12@34/5@db/shop", "[db]"},
		{"A", "user:1234@tcp(db:3306)/shop", "[db:3306]"},
		{"A", "a:9092,b:9092", "[a:9092 b:9092]"},
		{"A", "db.shop.svc.cluster.local.", "[db.shop.svc.cluster.local]"},
		{"DB_HOST", "db", "[db]"},
		{"DB_NAME", "db", "[]"},
		{"", "--redis-addr=cache", "[cache]"},
		{"", "init --host=db --port 26257", "[db:26257]"},
		{"", "serve --db-host=db --port 8080", "[db]"},
		{"", "mysql -h db -p 1234", "[db]"},
		{"app.json", `{"host": "db"}`, "[db]"},
		{"nginx.conf", "# proxy_pass http://old;\nproxy_pass http://new;", "[new:80]"},
		{"app.yaml", "origins:\n- http://web\nupstreams:\n- http://api", "[api:80]"},
		{"guide.md", "Open http://web", "[]"},
		{"NO_PROXY", "db.shop.svc", "[]"},
		{"", "--cors-origin=http://web", "[]"},
		{"A", "s3://db/dump", "[]"},
	} {
		if got := fmt.Sprint(filter(ParseAddresses(tt.setting, tt.value), func(a Address) bool { return a.usage < notDialed })); got != tt.want {
			t.Errorf("%s=%q: got %s, want %s", tt.setting, tt.value, got, tt.want)
		}
	}
}

func FuzzParseAddressesReturnsOnlyHosts(f *testing.F) {
	f.Add("a,http://b.com:1;c@d")
	f.Fuzz(func(t *testing.T, text string) {
		for _, a := range ParseAddresses("URL", text) {
			if strings.Trim(a.Host, "abcdefghijklmnopqrstuvwxyz0123456789.-") != "" {
				t.Errorf("got the host %q", a.Host)
			}
		}
		withPassword := url.URL{Scheme: "redis", User: url.UserPassword("user", text), Host: "db:1"}
		if got := fmt.Sprint(ParseAddresses("URL", withPassword.String())); got != "[db:1]" {
			t.Errorf("%s: got %s, want [db:1]", &withPassword, got)
		}
	})
}
