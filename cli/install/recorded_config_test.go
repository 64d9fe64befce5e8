package install

import "testing"

func TestMergedRecordsKeepEveryNodesProtection(t *testing.T) {
	const common = "{logLevel: debug, encryptNodes: false, migration: {nodes: [a]}}"
	got := mergeRecords([]string{"", "", "", "{encryptNodes: true, masquerade: false}", common, common})
	if want := "encryptNodes: true\nlogLevel: debug\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
