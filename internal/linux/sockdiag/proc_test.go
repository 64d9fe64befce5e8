package sockdiag

import (
	"strings"
	"testing"
)

const procHeadings, procLine = "sl local_address rem_address st\n", " 7: 0100007F:0035 00000000:0000 07 00000000:00000000\n"

func TestSearchForOnePortInProcIsLimited(t *testing.T) {
	table := procHeadings + strings.Repeat(procLine, maxLinesForOnePort+1)
	if _, err := parseProcTable(strings.NewReader(table), Query{States: closed, LocalPort: 80}); err == nil {
		t.Error("one port: got no error, want one for too many sockets")
	}
	if all, err := parseProcTable(strings.NewReader(table), Query{States: closed}); len(all) != maxLinesForOnePort+1 {
		t.Errorf("all ports: got %d sockets (%v), want all", len(all), err)
	}
}

// FuzzParseProcTable checks that no file causes a panic, or yields an invalid or IPv4-mapped address.
func FuzzParseProcTable(f *testing.F) {
	f.Add(procHeadings + procLine)
	f.Add(procHeadings + "0: 0000000000000000FFFF00000100007F:0035 00000000000000000000000000000000:0000 0A")
	f.Add(procHeadings + "0: 01:0035 : FF")
	f.Fuzz(func(t *testing.T, table string) {
		all, _ := parseProcTable(strings.NewReader(table), Query{States: ^States(0)})
		for _, s := range all {
			if !s.Local.IsValid() || !s.Remote.IsValid() || s.Local.Addr().Is4In6() || s.Remote.Addr().Is4In6() {
				t.Errorf("got %+v, want valid, unmapped addresses", s)
			}
		}
	})
}
