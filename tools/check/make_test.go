package main

import (
	"os"
	"os/exec"
	"testing"
)

// TestMakeFailsIfASignalEndsTheRunner sends the runner's first line to a closed pipe, which raises SIGPIPE.
func TestMakeFailsIfASignalEndsTheRunner(t *testing.T) {
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	reader.Close()
	cmd := exec.Command("make", "--no-print-directory", "-C", "../..", "test", "STAGES=lint:mutants")
	cmd.Stdout = writer
	if err := cmd.Run(); err == nil {
		t.Error("got the exit code 0 from make, want a failure")
	}
}
