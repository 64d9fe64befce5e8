package install

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/nodepod"
)

func TestFlowExportAddsOneContainerWithInstalledImage(t *testing.T) {
	render := func(config string) string {
		objects, err := Render(Settings{Image: nodepod.Image{Name: "registry.example/kith:1"}, Config: config})
		var text strings.Builder
		if err == nil {
			err = Print(&text, objects)
		}
		if err != nil {
			t.Fatal(err)
		}
		return text.String()
	}
	off, on := render(""), render("flows: {export: denied}\n")
	for text, want := range map[string]int{"- export-flows": 1, "image: registry.example/kith:1": 1, "mountPath: /flow-export": 2, "name: flow-export": 3} {
		if got := strings.Count(on, text) - strings.Count(off, text); got != want {
			t.Errorf("flows.export adds %q %d times, want %d", text, got, want)
		}
	}
}
