package artifacts

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
)

// compiledPackageLine matches the line that go build -v prints when it starts to compile a package.
var compiledPackageLine = regexp.MustCompile(`(?m)^[\w./-]+\n`)

// parallelDownloadsEnv makes the go command download 16 modules at a time. Its default is one per CPU.
const parallelDownloadsEnv = "GOMAXPROCS=16"

// goBuild runs go build with the given arguments, and reports every few seconds how many packages it has compiled.
func (b *Builder) goBuild(ctx context.Context, dir string, env, args []string) error {
	cmd := newCommand(ctx, dir, env, slices.Concat([]string{"go", "build", "-v"}, args))
	var output bytes.Buffer
	cmd.Stderr = io.MultiWriter(&output, &compileCounter{logf: b.Logf, reported: time.Now()})
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, compiledPackageLine.ReplaceAll(output.Bytes(), nil))
	}
	return nil
}

type compileCounter struct {
	logf     func(format string, args ...any)
	reported time.Time
	packages int
}

// Write counts the packages in the output of go build -v.
func (c *compileCounter) Write(output []byte) (int, error) {
	for _, name := range compiledPackageLine.FindAll(output, -1) {
		c.packages++
		if time.Since(c.reported) > 8*time.Second {
			c.reported = time.Now()
			c.logf("  compiling package %d, %s", c.packages, bytes.TrimSpace(name))
		}
	}
	return len(output), nil
}
