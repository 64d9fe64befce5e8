package installrecord

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"testing"
)

func tokenOf(uid string) string {
	return "header." + base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, `{"kubernetes.io":{"serviceaccount":{"uid":%q}}}`, uid)) + ".signature"
}

func TestNewInstallationMustWriteOutProtectedKeys(t *testing.T) {
	for _, tt := range []struct{ before, after, installation, want string }{
		{"encryptNodes: true", "", "second", "(encryptNodes: true)"},
		{"policy: {tenantAudit: false, offload: false}", "logLevel: debug", "second", "(policy.tenantAudit: false)"},
		{"nodeTraffic: {exemptPorts: []}", "", "second", "(nodeTraffic.exemptPorts: [])"},
		{"encryptNodes: true", "encryptNodes: false", "second", ""},
		{"encryptNodes: true", "", "first", ""},
		{"{encryptNodes: false, podCIDRs: [], logLevel: debug}", "", "second", ""},
		{"underlay: {keyOfALaterVersion: true}", "", "second", ""},
	} {
		dir := t.TempDir()
		if err := RecordConfig(dir, tt.before, tokenOf("first")); err != nil {
			t.Fatal(err)
		}
		for start := range 2 { // a refused agent restarts
			err := RecordConfig(dir, tt.after, tokenOf(tt.installation))
			if errors.Is(err, ErrSettingsOmitted) != (tt.want != "") || !strings.Contains(fmt.Sprint(err), tt.want) {
				t.Errorf("%+v, start %d: got %v, want %q", tt, start, err, tt.want)
			}
		}
	}
}

func FuzzRecordedConfigAndTokenNeverPanic(f *testing.F) {
	f.Add("nodeTraffic: {exemptPorts: [22]}", tokenOf("uid"))
	f.Fuzz(func(_ *testing.T, recorded, token string) {
		omittedSettings(recorded, nil)
		serviceAccountUID(token)
	})
}
