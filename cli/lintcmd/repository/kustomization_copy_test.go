package repository

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestCopyNamesTheUnknownFieldsThatItDrops(t *testing.T) {
	for text, want := range map[string]bool{
		"namspace: shop": true,
		"helmChartInflationGenerator: [{chartName: db}]":                                     true,
		"{apiVersion: v1, metadata: {name: a}, sortOptions: {order: fifo}, nameSuffix: 2}":   false,
		"{helmCharts: [{name: db, version: 1}], secretGenerator: [{name: s, type: Opaque}]}": false,
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "kustomization.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		r := &repository{tempDir: t.TempDir(), kustomizations: map[string]*kustomization{}}
		omissions := r.copyKustomization(dir).omissions
		if got := slices.ContainsFunc(omissions, func(g gap) bool { return g.reason == "unknown fields of kustomizations" }); got != want {
			t.Errorf("%s: got unknown fields: %t, want %t", text, got, want)
		}
	}
}

func TestRenderersGetNoDefaultServer(t *testing.T) {
	if !slices.Contains(isolatedEnvironment(t.TempDir()), "KUBERNETES_MASTER=://") {
		t.Error("got no invalid KUBERNETES_MASTER, so a wrapper of kubectl would connect to localhost:8080")
	}
}
