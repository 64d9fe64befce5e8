package config

import "testing"

func TestHistoryImpliesRecordingOfAllFlows(t *testing.T) {
	c, err := Parse("kith.yaml", []byte("flows: {history: true, record: denied, memoryMiB: off}"))
	if err != nil || !c.Flows.History || c.Flows.Record != RecordAll || c.Flows.MemoryMiB != Default().Flows.MemoryMiB {
		t.Errorf("got %+v and error %v", c.Flows, err)
	}
}
