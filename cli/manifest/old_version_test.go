package manifest

import (
	"os"
	"testing"
)

func TestBothVersionsKeepAnInvalidObjectFromTheCluster(t *testing.T) {
	const pod = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "newField": 1}, "status": {"podIP": "10.0.0.1"}}`
	versions, err := ReadVersions(Source{LiveLists: []byte(pod)}, [2]string{os.DevNull, os.DevNull})
	if before, after := len(versions[0].Endpoints), len(versions[1].Endpoints); err != nil || before != 1 || after != 1 {
		t.Errorf("got %d and %d pods and %v, want 1 in each version", before, after, err)
	}
}
